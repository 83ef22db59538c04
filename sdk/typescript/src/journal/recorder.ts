/** What an attempt reads from its journal and writes to it. */

import type { Database, Loaded, Run, StoredStep } from "./database.js";
import { BlockedError, SupersededError } from "./errors.js";
import { identify, type Identity, providerKey } from "./header.js";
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

type Statements = Pick<Database<unknown>, "count" | "rows" | "load">;

function asHolder(isHolder: unknown): asserts isHolder {
  if (!isHolder) throw new SupersededError();
}

function outcomeOf(step?: StoredStep): Outcome | undefined {
  if (typeof step?.result === "string") return { result: step.result };
  return step?.kind === "failed" && step.error ? { error: step.error, isReplay: true } : undefined;
}

export class Recorder {
  readonly #unvisited: Set<string>;

  /** `journal` has only the steps of earlier attempts. */
  private constructor(
    private readonly database: Statements,
    private readonly own: Identity,
    readonly journal: Pick<Loaded, "state" | "began" | "steps">,
  ) {
    this.#unvisited = new Set(journal.steps.keys());
  }

  /** Creates the request's journal or takes it over. */
  static async open(database: Statements, header: string): Promise<Recorder> {
    const own = identify(header);
    const changes = (statement: string): Promise<number> => database.count(statement, own);
    const empty = (): Recorder =>
      new Recorder(database, own, { state: "open", began: own.since, steps: new Map() });
    if (await changes(sql.CREATE)) return empty();
    if (own.released) await changes(sql.REVIVE);
    if (!(await changes(sql.TAKE_OVER)) && (await changes(sql.REPLACE))) await changes(sql.CLEAR);
    const found = await database.load(own.key);
    if (!found && (await changes(sql.CREATE))) return empty();
    if (!found) throw new BlockedError("it is older than the retention, and has no journal");
    if (found.state === "closed") throw new BlockedError("an operator has closed the journal");
    if (found.since > own.since || found.digest !== own.digest) {
      throw new BlockedError("the journal belongs to another request");
    }
    asHolder(found.holder === own.attempt);
    return new Recorder(database, own, found);
  }

  get hasVisitedAll(): boolean {
    return !this.#unvisited.size;
  }

  /** Marks a step as visited, and returns the outcome with which it was loaded. */
  visit(name: string): Outcome | undefined {
    this.#unvisited.delete(name);
    return outcomeOf(this.journal.steps.get(name));
  }

  /** Decides on a step that was loaded without an outcome. Throws if its work must not run. */
  async resume({ name, kind }: Intent): Promise<Outcome | "new" | "repeat"> {
    if (!this.journal.steps.has(name)) return "new";
    // Its attempt may have recorded or withdrawn it meanwhile.
    const known = await this.#reload(name);
    if (!known) {
      this.journal.steps.delete(name);
      return "new";
    }
    const outcome = outcomeOf(known);
    if (outcome) return outcome;
    const hasKey = known.kind === "call" || (known.kind === "keyed_call" && known.sentKey);
    if (!hasKey || kind !== "call") {
      throw new BlockedError("it may have taken effect, and cannot be repeated", name);
    }
    if (known.ageMs < (this.own.provider_ms * 9n) / 10n) return "repeat";
    throw new BlockedError("the provider may have forgotten its key", name);
  }

  checkAllVisited(): void {
    const [missed] = this.#unvisited;
    if (missed) throw new BlockedError("an earlier attempt ran it, but this one has not", missed);
  }

  /** A call that has started keeps the key with which it began. */
  providerKey({ name, key }: Intent): string {
    const known = this.journal.steps.get(name);
    return (known ? known.sentKey : key) ?? providerKey(this.own.key, this.journal.began, name);
  }

  /** Commits the intent to make a call. */
  async start(step: Intent): Promise<void> {
    const undo = step.kind === "call_once" ? sql.WITHDRAW : undefined;
    asHolder(await this.database.count(startOf(step), this.#values(step), undo));
  }

  /** Returns the first result to be recorded. */
  async record(step: Intent, result: string): Promise<Outcome> {
    const values = { ...this.#values(step), result };
    if (await this.database.count(sql.RECORD, values)) return { result };
    const [first] = await this.database.rows<{ result: string | null }>(sql.RESULT, values);
    asHolder(first?.result);
    return { result: first.result };
  }

  /** Records a final error, unless the step has a result. A transaction must have ended. */
  async fail(step: Intent, error: string): Promise<Outcome> {
    const provider_key = step.kind === "call" ? this.providerKey(step) : null;
    const values = { ...this.#values(step), kind: "failed", provider_key, error };
    const statement = step.kind === "transaction" ? sql.START_WITH : sql.FAIL;
    let failure: unknown = new SupersededError();
    try {
      if (await this.database.count(statement, values)) return { error };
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
  }

  /** Records a step inside its transaction. */
  async within(run: Run, step: Intent, work: () => Promise<string>): Promise<string> {
    if (this.journal.state !== "open") {
      await work();
      throw new BlockedError("an earlier attempt rejected the request", step.name);
    }
    asHolder(await run(startOf(step), this.#values(step)));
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
    return found.steps.get(name);
  }

  #values({ name, kind, key }: Intent): object {
    const { began } = this.journal;
    return { ...this.own, began, name, kind: key ? "keyed_call" : kind, provider_key: key };
  }
}

/** On the tables of 0.4.0, a step that needs the new columns must fail before its work. */
function startOf({ key, finalOn }: Intent): string {
  return key || finalOn ? sql.START_WITH : sql.START;
}
