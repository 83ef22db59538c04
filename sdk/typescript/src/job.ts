/** A claim for a function call, and the storage of its outcome. */

import { warnIfMinified } from "./bundles.js";
import { refusalOfResult, refusalOfWork } from "./deferred.js";
import {
  LeaseLostError,
  NotRecordedError,
  NotReplayableError,
  OncegateError,
  SerializationError,
} from "./errors.js";
import {
  checkPolicy,
  classify,
  listed,
  MARKER,
  type Policy,
  rebuild,
  refusalError,
  responses,
} from "./failures.js";
import { fromBase64, jsonForm } from "./json.js";
import { type Key, spellings } from "./keys.js";
import type { Grant, Lease } from "./lease.js";
import { stringify } from "./payload.js";
import { type Protocol, withLease } from "./protocol.js";
import {
  ambient,
  checkDeclared,
  declare,
  type DeclaredJournal,
  isRequired,
  jobScopes,
  NOT_BEGUN,
  type Scope,
  seal,
} from "./scope.js";
import { warnOnce } from "./warnings.js";

/** Durations are milliseconds, or text such as "2m". They override the operation's settings. */
export interface RunOptions extends Policy {
  lease?: number | string;
  retention?: number | string;
  onUnknown?: "fail_closed";
  subAccount?: string[];
  /** The journal in which the work begins its attempt. `journal = "required"` needs it. */
  journal?: DeclaredJournal;
}

/** Converts results. The first caller, like a replay, gets the result of `decode`. */
export interface Serializer<T> {
  /** Returns a value that has a JSON form. */
  encode(result: T): unknown;
  /** Converts the parsed JSON back. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- like the result of `JSON.parse`
  decode(stored: any): T;
}

export interface SerializedRunOptions<T> extends RunOptions {
  serializer: Serializer<T>;
}

/** A result, and whether an earlier call produced it. */
export interface Outcome<T> {
  value: T;
  replayed: boolean;
}

export type JobOptions = Partial<SerializedRunOptions<unknown>>;

interface Replay {
  response: { body_base64: string };
}

type Done = { result: PromiseSettledResult<unknown>[] } | { other: Replay };

/** A result, and what its serializer has returned or thrown. */
type Encoded = { result: unknown } & ({ form: unknown } | { cause: unknown });

type Verdict =
  | { effect: "result"; encoded: Encoded }
  | { effect: ReturnType<typeof classify>; error: unknown };

const OMITTED = { response: { status: 200, body_omitted: true } };
const UNCHANGED: Serializer<unknown> = { encode: (it) => it, decode: (it: unknown) => it };

/** A serializer of the application may run a generator, so only its result can be judged. */
export function checkWork(work: unknown, { serializer }: JobOptions): void {
  const refusal = serializer === undefined && refusalOfWork(work);
  if (refusal) throw new TypeError(refusal);
}

export async function runJob(
  protocol: Protocol,
  operation: string,
  key: Key,
  payload: unknown,
  work: (grant: Grant) => unknown,
  options: JobOptions,
): Promise<Outcome<unknown>> {
  checkPolicy(options);
  checkDeclared(options.journal);
  warnIfMinified(listed(options.finalOn));
  warnIfInTransaction(operation);
  const { serializer = UNCHANGED } = options;
  if (typeof serializer.encode !== "function" || typeof serializer.decode !== "function") {
    throw new TypeError("a serializer needs the methods encode and decode");
  }
  let content = stringify({
    payload: payload ?? null,
    lease: duration(options.lease),
    retention: duration(options.retention),
    on_unknown: options.onUnknown,
  });
  if (content === "{}") throw new TypeError("the payload has no JSON form");
  if (options.journal) {
    const database = JSON.stringify(await declare(options.journal));
    content = `{"journal_database":${database},${content.slice(1)}`;
  }
  // The work's errors are settled, so that they cannot be mistaken for errors of the claim.
  const claim = (key: Key): Promise<Done> =>
    withLease(
      protocol,
      { name: { operation, key, sub_account: options.subAccount }, content },
      (lease) => Promise.allSettled([perform(lease, work, options, serializer)]),
    );
  const [first, second] = await spellings(key);
  const done = await claim(first).catch((error: unknown) => {
    if (second === undefined || !hasCode(error, "key-malformed")) throw error;
    return claim(second).catch((other: unknown) => {
      // A natural key was expected, so the first error says what is wrong with it.
      throw hasCode(other, "key-malformed") ? error : other;
    });
  });
  if ("other" in done) return { value: replay(done.other, options, serializer), replayed: true };
  const [settled] = done.result;
  if (settled.status === "rejected") throw settled.reason;
  return { value: settled.value, replayed: false };
}

/** No driver shows its transactions to other code, so only those of a journal can be seen. */
function warnIfInTransaction(operation: string): void {
  const step = ambient.transactionStep();
  if (step === undefined) return;
  warnOnce(
    `the operation "${operation}" runs inside the transaction of the step "${step}". A rollback ` +
      "would undo the work's writes there, while every retry gets its stored result; let the " +
      "work commit its own transaction, or make it a step of the journal",
    `transaction ${operation}`,
  );
}

async function perform(
  lease: Lease,
  work: (grant: Grant) => unknown,
  policy: Policy,
  serializer: Serializer<unknown>,
): Promise<unknown> {
  const encoded = await runWork(lease, work, policy, serializer);
  const { result } = encoded;
  const completions: object[] = [];
  let value: unknown;
  try {
    if ("cause" in encoded) throw encoded.cause;
    const json = jsonForm(encoded.form);
    completions.push({ json });
    // The first caller gets the same value as a replay: strings for dates, null for undefined.
    value = serializer.decode(jsonForm(json));
  } catch (cause) {
    await store(lease, completions, result);
    throw new SerializationError(result, cause);
  }
  await store(lease, completions, result);
  return value;
}

/** Runs the work and finishes its attempt, if it began one. Reports and throws any failure. */
async function runWork(
  lease: Lease,
  work: (grant: Grant) => unknown,
  policy: Policy,
  serializer: Serializer<unknown>,
): Promise<Encoded> {
  const scope: Scope = { header: lease.grant.journal, hasEnded: () => !jobScopes.has(lease.grant) };
  jobScopes.set(lease.grant, scope);
  // Only the work's own errors may reach the rules.
  const start = async (): Promise<unknown> => await ambient.enter(scope, () => work(lease.grant));
  let verdict = await start().then(
    (result) => judge(result, serializer),
    (error: unknown): Verdict => ({ effect: classify(error, policy), error }),
  );
  jobScopes.delete(lease.grant);

  const isKnown = verdict.effect === "result" || verdict.effect === "final";
  const thrown = "error" in verdict ? verdict.error : undefined;
  const ending = scope.attempt?.end(isKnown ? 200 : 500, verdict.effect === "final", thrown);
  const { marker, failure } = ending ? await ending : {};
  const isStrict = isRequired(scope.header);
  lease.marker = isStrict && seal(scope) ? NOT_BEGUN : marker;
  if (isKnown && failure) verdict = { effect: "unknown", error: failure };
  if (verdict.effect === "result") return verdict.encoded;

  const { effect, error } = verdict;
  if (effect === "final") await store(lease, responses(error, isStrict), error);
  // Once an attempt has begun, another of its steps may have had an effect.
  else await (effect === "release" && !scope.attempt ? lease.release() : lease.reportUnknown());
  throw error;
}

/** Deferred work leaves the outcome unknown, whatever the rules say about a `TypeError`. */
async function judge(result: unknown, serializer: Serializer<unknown>): Promise<Verdict> {
  let encoded: Encoded;
  try {
    encoded = { result, form: serializer.encode(result) };
  } catch (cause) {
    encoded = { result, cause };
  }

  // A serializer that has failed may have drained only a part of a generator.
  const refusal = await refusalOfResult("form" in encoded ? encoded.form : result);
  if (!refusal) return { effect: "result", encoded };
  const options = "cause" in encoded ? { cause: encoded.cause } : {};
  return { effect: "unknown", error: refusalError(refusal, options) };
}

/** Completes the key with the first of `completions` that is small enough, or without a body. */
async function store(lease: Lease, completions: object[], result: unknown): Promise<void> {
  for (const completion of [...completions, OMITTED]) {
    try {
      return void (await lease.complete(completion));
    } catch (error) {
      if (error instanceof LeaseLostError || !(error instanceof OncegateError)) throw error;
      if (completion === OMITTED || error.code !== "body-too-large") {
        throw new NotRecordedError(result, error);
      }
    }
  }
}

function replay({ response }: Replay, policy: Policy, serializer: Serializer<unknown>): unknown {
  let final: Error;
  try {
    const body = fromBase64(response.body_base64);
    if (!body.startsWith(MARKER)) return serializer.decode(JSON.parse(body || "null"));
    final = rebuild(body, policy);
  } catch (cause) {
    const message = "the work already ran, but its result cannot be decoded";
    throw new NotReplayableError(message, { cause });
  }
  throw final;
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof OncegateError && error.code === code;
}

function duration(value?: number | string): string | undefined {
  return typeof value === "number" ? `${Math.round(value)}ms` : value;
}
