/** What an attempt reads from its journal and writes to it. */

import type { Opened } from "./begin.js";
import type { Statements, StoredStep } from "./database.js";
import { withParent } from "./dialect.js";
import { asHolder, blocked, type BlockedError, SupersededError } from "./errors.js";
import { type Decision, type Identity, providerKey } from "./header.js";
import { writesName } from "./nested.js";
import { isMissingColumn } from "./sqlstate.js";
import * as sql from "./statements.js";
import type { Outcome, Step } from "./step.js";

/** How an open step goes on: by its call alone, or from its start. */
type Resumption = Outcome | "repeat" | "forgotten";

/** The transaction that has made a call, and the digest of the call's payload. */
interface Nesting {
  parent: string;
  payload?: string;
}

/** For tables that lack the column `provider_key`. */
const ADOPT_WITHOUT_KEY = sql.ADOPT.replace(/, :?provider_key/g, "");
const RECORD_WRITES = withParent(sql.FENCE.replace("'transaction'", "'writes'"));

function outcomeOf(step?: StoredStep): Outcome | undefined {
  if (typeof step?.result === "string") return { result: step.result };
  return step?.kind === "failed" && step.error ? { error: step.error, isReplay: true } : undefined;
}

export class Recorder {
  /** The steps that this attempt knows to be committed, including its own. */
  readonly rows: Map<string, StoredStep>;
  /** What became of the operator's decision. */
  verdict?: "applied" | "stale" | "refused";
  readonly #unvisited: Set<string>;
  readonly #writes: Set<string>;
  readonly #nested = new Map<string, Nesting>();

  /** `journal` has only the steps of earlier attempts. */
  constructor(
    private readonly database: Statements,
    private readonly callDatabase: Statements,
    private readonly own: Identity,
    readonly journal: Opened,
  ) {
    this.#unvisited = new Set(journal.steps.keys());
    this.#writes = new Set(journal.writes);
    this.rows = new Map(journal.steps);
  }

  /** The steps that have changed something. */
  get effects(): StoredStep[] {
    return [...this.rows.values()].filter((step) => step.result !== null && step.kind !== "read");
  }

  /** Whether it can still matter that a transaction wrote nothing. */
  get needsProof(): boolean {
    return !this.own.stores && !this.effects.length;
  }

  get hasOnlyErrors(): boolean {
    return [...this.rows.values()].every((step) => step.kind === "failed" && step.result === null);
  }

  get openSteps(): string[] {
    return [...this.rows].filter(([, step]) => !outcomeOf(step)).map(([name]) => name);
  }

  /** Finds out which of the loaded steps are calls inside a transaction. */
  async loadNested(step: Step): Promise<void> {
    if (!this.journal.steps.size) return;
    const values = this.valuesOf(step);
    const rows = await this.database.rows<Nesting & { name: string }>(sql.NESTED, values);
    for (const row of rows) this.#nested.set(row.name, row);
  }

  /** A transaction's work that runs again must reach its recorded calls again. */
  expectCalls(parent: string): void {
    for (const name of this.#callsOf(parent)) this.#unvisited.add(name);
  }

  /** Returns a recorded step that the handler must reach before this new one may start. */
  awaitedBy(step: Step, running: Set<string>): string | undefined {
    // Only a transaction's work can reach its calls, so such transactions do not wait for those.
    const isExempt = (name: string): boolean =>
      step.withCalls === true && running.has(this.#nested.get(name)?.parent ?? "");
    return [...this.#unvisited].find((name) => !isExempt(name));
  }

  checkCallsVisited(parent: string): void {
    checkNotSkipped(this.#callsOf(parent).find((name) => this.#unvisited.has(name)));
  }

  /** Marks a step as visited, and returns the outcome with which it was loaded. */
  visit(step: Step): Outcome | undefined {
    const { name } = step;
    this.#unvisited.delete(name);
    if (this.rows.has(name)) this.#checkUnchanged(step);

    const outcome = outcomeOf(this.rows.get(name));
    if (outcome && this.own.decision?.name === name) this.verdict = "stale";
    if (outcome) this.checkNoWriteLost(step, outcome);
    if (outcome && step.withCalls) {
      for (const call of this.#callsOf(name)) this.#unvisited.delete(call);
    }
    return outcome;
  }

  /** Decides on a step that was loaded without an outcome. Throws if its work must not run. */
  async resume(step: Step): Promise<Resumption | "new"> {
    const { name } = step;
    const { decision } = this.own;
    // Its attempt may have recorded or withdrawn it meanwhile.
    let known = this.rows.has(name) ? await this.#reload(step) : undefined;
    if (decision?.name === name) {
      if (known?.startedBy === decision.start && !outcomeOf(known)) {
        const next = await this.#obey(step, known, decision);
        if (next) return next;
        known = await this.#reload(step);
      }
      this.verdict = "stale";
    }
    if (!known) {
      this.journal.steps.delete(name);
      return "new";
    }
    const outcome = outcomeOf(known);
    if (outcome) return outcome;
    if (!hasKey(step, known)) {
      throw blocked("unrepeatable", "it may have taken effect, and cannot be repeated", name);
    }
    if (known.ageMs >= (this.own.provider_ms * 9n) / 10n) {
      throw blocked("expired", "the provider may have forgotten its key", name);
    }
    if (known.startedBy !== this.own.attempt) asHolder(await this.#count(step, sql.RESTART));
    this.note(step, {});
    return "repeat";
  }

  /** Treats a new call as open if an earlier attempt may have made it without leaving a row. */
  async adopt(step: Step): Promise<Resumption | "new"> {
    const { lost, started, continued, decision, attempt } = this.own;
    const mayHaveRun = lost
      ? (started?.includes(step.name) ?? true)
      : continued && this.journal.isCreated && step.kind === "call";
    if (!mayHaveRun || step.kind === "transaction") return "new";

    const start = decision?.name === step.name ? decision.start : attempt;
    const adopt = step.key ? sql.ADOPT : ADOPT_WITHOUT_KEY;
    asHolder(await this.#count(step, step.parent ? withParent(adopt) : adopt, { start }));
    this.note(step, { startedBy: start });
    return this.resume(step);
  }

  /** Keeps a change that this attempt has committed. */
  note({ name, kind, key, parent, digest }: Step, change: Partial<StoredStep>): void {
    const row = this.rows.get(name) ?? { kind, result: null, ageMs: 0, sentKey: key };
    this.rows.set(name, { ...row, startedBy: this.own.attempt, ...change });
    if (parent) this.#nested.set(name, { parent: parent.step.name, payload: digest });
  }

  /** A call that has started keeps the key with which it began. */
  providerKey(name: string): string {
    return this.rows.get(name)?.sentKey ?? providerKey(this.own.key, this.journal.began, name);
  }

  /** Commits the intent to make a call. */
  async start(step: Step): Promise<void> {
    const undo = step.kind === "call_once" ? sql.WITHDRAW : undefined;
    asHolder(await this.#pool(step).count(startOf(step), this.valuesOf(step), undo));
    this.note(step, {});
  }

  /** This must precede the result of a call that has written, so that no replay can miss it. */
  async recordWrites(step: Step): Promise<void> {
    const name = writesName(step.name);
    if (this.#writes.has(name)) return;
    asHolder(await this.#count(step, RECORD_WRITES, { name, result: "null", payload: "writes" }));
    this.#writes.add(name);
  }

  /** Throws if a call's work, which this outcome replaces, wrote in an earlier transaction. */
  checkNoWriteLost(step: Step, replayed: Outcome): void {
    if (!step.parent || !("result" in replayed)) return;
    const name = writesName(step.name);
    if (!this.#writes.has(name)) return;
    const loss = `the write of the call "${step.name}" was rolled back`;
    throw blocked("skipped", `${loss}, and a recorded call does not run again`, name);
  }

  /** Returns the first result to be recorded. */
  async record(step: Step, result: string): Promise<{ result: string }> {
    if (!(await this.#count(step, sql.RECORD, { result }))) {
      const values = this.valuesOf(step);
      const [first] = await this.#pool(step).rows<{ result: string | null }>(sql.RESULT, values);
      asHolder(first?.result);
      result = first.result;
    }
    this.note(step, { result });
    return { result };
  }

  /** Records a final error, unless the step has a result. A transaction must have ended. */
  async fail(step: Step, error: string): Promise<Outcome> {
    const provider_key = step.kind === "call" ? this.providerKey(step.name) : undefined;
    const statement = step.kind === "transaction" ? sql.START_WITH : sql.FAIL;
    let failure: unknown = new SupersededError();
    try {
      if (await this.#count(step, statement, { kind: "failed", provider_key, error })) {
        this.note(step, { kind: "failed", error, sentKey: provider_key });
        return { error };
      }
    } catch (cause) {
      if (statement === sql.FAIL) throw cause;
      // The step exists if only the reply to its COMMIT or to this statement was lost.
      failure = cause;
    }

    const started = this.rows.get(step.name);
    const outcome = outcomeOf(await this.#reload(step));
    if (outcome) return outcome;
    // The call's work has run, so the report must show it even if the database has lost its row.
    if (started) this.rows.set(step.name, started);
    throw failure;
  }

  async withdraw(step: Step): Promise<void> {
    await this.#count(step, sql.WITHDRAW);
    this.rows.delete(step.name);
  }

  /** Checks the holder from outside a transaction, whose snapshot may be old. */
  async checkHolder(): Promise<void> {
    const found = await this.callDatabase.load(this.own.key);
    asHolder(found?.holder === this.own.attempt);
  }

  async finish(): Promise<void> {
    const [missed] = this.#unvisited;
    checkNotSkipped(missed);
    asHolder(await this.database.count(sql.FINISH, this.own));
  }

  /** The parameters of a step's statements. */
  valuesOf(step: Step): { mark: string; [parameter: string]: unknown } {
    const { name, kind, key: provider_key, parent, digest } = step;
    const { key, attempt, pin, movable } = this.own;
    const { began } = this.journal;
    return {
      key,
      attempt,
      pin,
      movable,
      began,
      name,
      kind: provider_key ? "keyed_call" : kind,
      provider_key,
      mark: `${key} ${began} ${name}`,
      owner: attempt,
      parent: parent?.step.name,
      payload: digest,
    };
  }

  /** Transactions that wait for their calls may hold all of the application's connections. */
  #pool(step: Step): Statements {
    return step.parent ? this.callDatabase : this.database;
  }

  #count(step: Step, statement: string, rest?: object): Promise<number> {
    return this.#pool(step).count(statement, { ...this.valuesOf(step), ...rest });
  }

  #callsOf(parent: string): string[] {
    return [...this.rows.keys()].filter((name) => this.#nested.get(name)?.parent === parent);
  }

  #checkUnchanged({ name, parent, digest }: Step): void {
    const known = this.#nested.get(name);
    if (known?.parent === parent?.step.name && known?.payload === digest) return;
    const reason =
      "it has started with another payload or in another transaction. A sequence gives a new ID " +
      "after a rollback, so send providers only values that exist before the transaction";
    throw blocked("changed", reason, name);
  }

  async #reload(step: Step): Promise<StoredStep | undefined> {
    const { name } = step;
    const found = await this.#pool(step).load(this.own.key);
    asHolder(found && found.holder === this.own.attempt);
    const known = found.steps.get(name);
    if (known) this.rows.set(name, known);
    else this.rows.delete(name);
    return known;
  }

  /** Returns nothing if the step or the journal's holder has changed since it was loaded. */
  async #obey(step: Step, known: StoredStep, order: Decision): Promise<Resumption | undefined> {
    const { action, name, start } = order;
    const result = action === "happened" && resultOf(order);
    if (result) {
      if (!(await this.#apply(step, sql.SETTLE, { start, result }))) return undefined;
      this.note(step, { result });
      return { result };
    }
    if (action === "again" && !(known.kind === "keyed_call" && hasKey(step, known))) {
      if (!(await this.#apply(step, sql.FORGET, { start }))) return undefined;
      this.rows.delete(name);
      return "forgotten";
    }
    if (!["again", "new_key"].includes(action) || !hasKey(step, known)) {
      throw this.#refusal("decision", `${action} does not suit the step`, name);
    }
    const fresh = providerKey(this.own.key, this.journal.began, `${name}\n${start}`);
    const sentKey = action === "again" ? known.sentKey : fresh;
    if (!(await this.#apply(step, sql.RENEW, { start, provider_key: sentKey }))) return undefined;
    this.note(step, { kind: "keyed_call", sentKey });
    return "repeat";
  }

  async #apply(step: Step, statement: string, values: object): Promise<boolean> {
    const changed = await this.#count(step, statement, values).catch((error: Error) => {
      if (!isMissingColumn(this.database.host, error)) throw error;
      throw this.#refusal("migration", error.message, step.name);
    });
    if (changed) this.verdict = "applied";
    return changed > 0;
  }

  #refusal(reason: string, problem: string, name: string): BlockedError {
    this.verdict = "refused";
    return blocked(reason, `the operator's decision is refused: ${problem}`, name);
  }
}

export function checkNotSkipped(missed?: string): void {
  if (missed) throw blocked("skipped", "it has run before, but was not reached this time", missed);
}

function hasKey({ kind }: Step, known: StoredStep): boolean {
  const isKeyed = known.kind === "keyed_call" && known.sentKey !== undefined;
  return kind === "call" && (known.kind === "call" || isKeyed);
}

/** A result can never be replaced, so one that is not JSON must not be recorded. */
function resultOf({ result }: Decision): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(Buffer.from(result, "base64url"));
    JSON.parse(text);
    return text;
  } catch {
    return undefined;
  }
}

/** A step that needs a column which the tables lack must fail before its work. */
export function startOf({ key, finalOn, parent }: Step): string {
  if (parent) return withParent(sql.START_WITH);
  return key || finalOn ? sql.START_WITH : sql.START;
}
