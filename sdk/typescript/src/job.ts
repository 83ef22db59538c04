/** A claim for a function call, and the storage of its outcome. */

import { warnIfMinified } from "./bundles.js";
import {
  type FinalError,
  LeaseLostError,
  NotRecordedError,
  NotReplayableError,
  OncegateError,
  SerializationError,
} from "./errors.js";
import {
  checkPolicy,
  classify,
  finalErrorOf,
  listed,
  MARKER,
  type Policy,
  rebuild,
  responses,
  type Stored,
} from "./failures.js";
import { fromBase64, jsonForm } from "./json.js";
import { type Key, spellings } from "./keys.js";
import type { Grant, Lease } from "./lease.js";
import { stringify } from "./payload.js";
import { type Protocol, withLease } from "./protocol.js";
import { dataOf, refusalOfWork } from "./results.js";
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

/** Durations are milliseconds, or text such as "2m". They override the operation's settings. */
export interface RunOptions extends Policy {
  lease?: number | string;
  retention?: number | string;
  onUnknown?: "fail_closed";
  subAccount?: string[];
  /** The journal in which the work begins its attempt. `journal = "required"` needs it. */
  journal?: DeclaredJournal;
  /** Declares that the work writes nothing in the transaction step around this run. */
  outsideTransaction?: boolean;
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

/** A result, and the JSON form of what its serializer has returned. */
interface Encoded {
  result: unknown;
  json: unknown;
}

type Verdict =
  | { effect: "result"; encoded: Encoded }
  | { effect: "final"; error: FinalError }
  | { effect: "release" | "unknown"; error: unknown };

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
  if (!options.outsideTransaction && !protocol.isInMemory) checkNoTransaction(operation);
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
function checkNoTransaction(operation: string): void {
  const step = ambient.transactionStep();
  if (step === undefined) return;
  throw new TypeError(
    `the operation "${operation}" cannot run inside the transaction of the step "${step}", whose ` +
      "rollback would undo the work's writes while every retry gets its result; run it after " +
      "that step, or pass outsideTransaction: true if the work writes nothing there",
  );
}

async function perform(
  lease: Lease,
  work: (grant: Grant) => unknown,
  policy: Policy,
  serializer: Serializer<unknown>,
): Promise<unknown> {
  const { result, json } = await runWork(lease, work, policy, serializer);
  await store(lease, [{ json }], result);
  try {
    // The first caller gets the same value as a replay: strings for dates, null for undefined.
    return serializer.decode(json);
  } catch (cause) {
    throw undecodable(cause);
  }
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
    (error: unknown) => judgeFailure(error, policy),
  );
  jobScopes.delete(lease.grant);

  const isKnown = verdict.effect === "result" || verdict.effect === "final";
  const thrown = "error" in verdict ? verdict.error : undefined;
  const ending = scope.attempt?.end(isKnown ? 200 : 500, verdict.effect === "final", thrown);
  const { marker, failure } = ending ? await ending : {};
  lease.marker = isRequired(scope.header) && seal(scope) ? NOT_BEGUN : marker;
  if (isKnown && failure) verdict = { effect: "unknown", error: failure };
  if (verdict.effect === "result") return verdict.encoded;

  const { effect, error } = verdict;
  if (effect === "final") await store(lease, responses(error), error);
  // Once an attempt has begun, another of its steps may have had an effect.
  else await (effect === "release" && !scope.attempt ? lease.release() : lease.reportUnknown());
  throw error;
}

function judge(result: unknown, serializer: Serializer<unknown>): Verdict {
  try {
    const json = jsonForm(dataOf(result, serializer.encode(result)));
    return { effect: "result", encoded: { result, json } };
  } catch (cause) {
    const isNamed = cause instanceof SerializationError;
    return { effect: "unknown", error: isNamed ? cause : new SerializationError(result, cause) };
  }
}

function judgeFailure(error: unknown, policy: Policy): Verdict {
  const effect = classify(error, policy);
  return effect === "final" ? { effect, error: finalErrorOf(error) } : { effect, error };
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
    final = rebuild(JSON.parse(body.slice(1)) as Stored, true, policy.finalOn);
  } catch (cause) {
    throw undecodable(cause);
  }
  throw final;
}

function undecodable(cause: unknown): NotReplayableError {
  return new NotReplayableError("the work has run, but its result cannot be decoded", { cause });
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof OncegateError && error.code === code;
}

function duration(value?: number | string): string | undefined {
  return typeof value === "number" ? `${Math.round(value)}ms` : value;
}
