/** What an attempt reads from its journal and writes to it. */

import type { Database, Loaded, Run, StoredStep } from "./database.js";
import { withLimit } from "./dialect.js";
import { blocked, type BlockedError, SupersededError } from "./errors.js";
import { type Decision, type Identity, providerKey } from "./header.js";
import { isMissingColumn } from "./sqlstate.js";
import * as sql from "./statements.js";

/** A step as the handler's code asks for it. */
export interface Intent {
  name: string;
  kind: "call" | "call_once" | "transaction";
  key?: string;
  finalOn?: unknown;
}

/** The stored form of a step's result or final error. */
export type Outcome = { result: string } | { error: string; isReplay?: boolean };

/** How an open step goes on: by its call alone, or from its start. */
type Resumption = Outcome | "repeat" | "forgotten";

type Statements = Pick<Database<unknown>, "count" | "rows" | "load" | "dialect">;

function asHolder(isHolder: unknown): asserts isHolder {
  if (!isHolder) throw new SupersededError();
}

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

  /** `journal` has only the steps of earlier attempts. */
  private constructor(
    private readonly database: Statements,
    private readonly own: Identity,
    readonly journal: Pick<Loaded, "state" | "began" | "steps">,
  ) {
    this.#unvisited = new Set(journal.steps.keys());
    this.rows = new Map(journal.steps);
  }

  /** Creates the request's journal or takes it over. */
  static async open(database: Statements, own: Identity): Promise<Recorder> {
    const changes = (statement: string): Promise<number> => database.count(statement, own);
    const empty = (): Recorder =>
      new Recorder(database, own, { state: "open", began: own.since, steps: new Map() });
    if (!own.finished && (await changes(sql.CREATE))) return empty();
    if (own.released) await changes(sql.REVIVE);
    const isHeld = await changes(sql.TAKE_OVER);
    if (!isHeld && !own.finished && (await changes(sql.REPLACE))) await changes(sql.CLEAR);
    const found = await database.load(own.key);
    if (own.finished && isBehind(own, found)) {
      throw blocked("behind", "finished steps are missing; is this the right database?");
    }
    if (!found && (await changes(sql.CREATE))) return empty();
    if (!found) throw blocked("pruned", "it is older than the retention, and has no journal");
    if (found.state === "closed") throw blocked("closed", "an operator has closed the journal");
    if (found.since > own.since || found.digest !== own.digest) {
      throw blocked("reused", "the journal belongs to another request");
    }
    asHolder(found.holder === own.attempt);
    return new Recorder(database, own, found);
  }

  get hasVisitedAll(): boolean {
    return !this.#unvisited.size;
  }

  /** The statement that limits a transaction step's pauses, unless its start does that. */
  get limit(): string | undefined {
    const isSeparate = this.database.dialect === "mysql" || this.journal.state !== "open";
    return isSeparate ? sql.LIMIT : undefined;
  }

  /** Marks a step as visited, and returns the outcome with which it was loaded. */
  visit(name: string): Outcome | undefined {
    this.#unvisited.delete(name);
    const outcome = outcomeOf(this.rows.get(name));
    if (outcome && this.own.decision?.name === name) this.verdict = "stale";
    return outcome;
  }

  /** Decides on a step that was loaded without an outcome. Throws if its work must not run. */
  async resume(step: Intent): Promise<Resumption | "new"> {
    const [{ name }, { decision }] = [step, this.own];
    // Its attempt may have recorded or withdrawn it meanwhile.
    let known = this.rows.has(name) ? await this.#reload(name) : undefined;
    if (decision?.name === name) {
      if (known?.startedBy === decision.start && !outcomeOf(known)) {
        const next = await this.#obey(step, known, decision);
        if (next) return next;
        known = await this.#reload(name);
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
    asHolder(await this.database.count(sql.RESTART, this.#values(step)));
    this.note(step, {});
    return "repeat";
  }

  /** Keeps a change that this attempt has committed. */
  note({ name, kind, key }: Intent, change: Partial<StoredStep>): void {
    const row = this.rows.get(name) ?? { kind, result: null, ageMs: 0, sentKey: key };
    this.rows.set(name, { ...row, ...change, startedBy: this.own.attempt });
  }

  checkAllVisited(): void {
    const [missed] = this.#unvisited;
    if (!missed) return;
    throw blocked("skipped", "an earlier attempt ran it, but this one has not", missed);
  }

  /** A call that has started keeps the key with which it began. */
  providerKey(name: string): string {
    return this.rows.get(name)?.sentKey ?? providerKey(this.own.key, this.journal.began, name);
  }

  /** Commits the intent to make a call. */
  async start(step: Intent): Promise<void> {
    const undo = step.kind === "call_once" ? sql.WITHDRAW : undefined;
    asHolder(await this.database.count(startOf(step), this.#values(step), undo));
    this.note(step, {});
  }

  /** Returns the first result to be recorded. */
  async record(step: Intent, result: string): Promise<Outcome> {
    const values = { ...this.#values(step), result };
    if (!(await this.database.count(sql.RECORD, values))) {
      const [first] = await this.database.rows<{ result: string | null }>(sql.RESULT, values);
      asHolder(first?.result);
      result = first.result;
    }
    this.note(step, { result });
    return { result };
  }

  /** Records a final error, unless the step has a result. A transaction must have ended. */
  async fail(step: Intent, error: string): Promise<Outcome> {
    const provider_key = step.kind === "call" ? this.providerKey(step.name) : undefined;
    const values = { ...this.#values(step), kind: "failed", provider_key, error };
    const statement = step.kind === "transaction" ? sql.START_WITH : sql.FAIL;
    let failure: unknown = new SupersededError();
    try {
      if (await this.database.count(statement, values)) {
        this.note(step, { kind: "failed", error, sentKey: provider_key });
        return { error };
      }
    } catch (cause) {
      if (statement === sql.FAIL) throw cause;
      // The step exists if only the reply to its COMMIT or to this statement was lost.
      failure = cause;
    }
    const outcome = outcomeOf(await this.#reload(step.name));
    if (!outcome) throw failure;
    return outcome;
  }

  async withdraw(step: Intent): Promise<void> {
    await this.database.count(sql.WITHDRAW, this.#values(step));
    this.rows.delete(step.name);
  }

  /** Records a step inside its transaction. */
  async within(run: Run, step: Intent, work: () => Promise<string>): Promise<string> {
    if (this.journal.state !== "open") {
      await work();
      throw blocked("new", "an earlier attempt rejected the request", step.name);
    }
    asHolder(await run(withLimit(this.database.dialect, startOf(step)), this.#values(step)));
    const result = await work();
    asHolder(await run(sql.RECORD, { ...this.#values(step), result }));
    return result;
  }

  async finish(): Promise<void> {
    this.checkAllVisited();
    asHolder(await this.database.count(sql.FINISH, this.own));
  }

  async #reload(name: string): Promise<StoredStep | undefined> {
    const found = await this.database.load(this.own.key);
    asHolder(found && found.holder === this.own.attempt);
    const known = found.steps.get(name);
    if (known) this.rows.set(name, known);
    else this.rows.delete(name);
    return known;
  }

  /** Returns nothing if the step or the journal's holder has changed since it was loaded. */
  async #obey(step: Intent, known: StoredStep, order: Decision): Promise<Resumption | undefined> {
    const { action, name, start } = order;
    const result = action === "happened" && resultOf(order);
    if (result) {
      if (!(await this.#apply(order, sql.SETTLE, { result }))) return undefined;
      this.note(step, { result });
      return { result };
    }
    if (action === "again" && !(known.kind === "keyed_call" && hasKey(step, known))) {
      if (!(await this.#apply(order, sql.FORGET))) return undefined;
      this.rows.delete(name);
      return "forgotten";
    }
    if (!["again", "new_key"].includes(action) || !hasKey(step, known)) {
      throw this.#refusal("decision", `${action} does not suit the step`, name);
    }
    const fresh = providerKey(this.own.key, this.journal.began, `${name}\n${start}`);
    const sentKey = action === "again" ? known.sentKey : fresh;
    if (!(await this.#apply(order, sql.RENEW, { provider_key: sentKey }))) return undefined;
    this.note(step, { kind: "keyed_call", sentKey });
    return "repeat";
  }

  async #apply({ name, start }: Decision, statement: string, rest?: object): Promise<boolean> {
    const values = { ...this.own, began: this.journal.began, name, start, ...rest };
    const changed = await this.database.count(statement, values).catch((error: Error) => {
      throw isMissingColumn(error) ? this.#refusal("migration", error.message, name) : error;
    });
    if (changed) this.verdict = "applied";
    return changed > 0;
  }

  #refusal(reason: string, problem: string, name: string): BlockedError {
    this.verdict = "refused";
    return blocked(reason, `the operator's decision is refused: ${problem}`, name);
  }

  #values({ name, kind, key }: Intent): object {
    const { began } = this.journal;
    return { ...this.own, began, name, kind: key ? "keyed_call" : kind, provider_key: key };
  }
}

function hasKey({ kind }: Intent, known: StoredStep): boolean {
  const isKeyed = known.kind === "keyed_call" && known.sentKey !== undefined;
  return kind === "call" && (known.kind === "call" || isKeyed);
}

function isBehind({ since, finished }: Identity, found?: Loaded): boolean {
  if (!found || (found.since < since && found.state === "finished")) return true;
  const results = [...found.steps.values()].filter((it) => it.result !== null);
  return found.since === since && results.length < finished;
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

/** On the tables of 0.4.0, a step that needs the new columns must fail before its work. */
function startOf({ key, finalOn }: Intent): string {
  return key || finalOn ? sql.START_WITH : sql.START;
}
