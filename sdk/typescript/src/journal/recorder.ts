/** What an attempt reads from its journal and writes to it. */

import { type Connection, type Database, type Loaded, run, type StepKind } from "./database.js";
import { BlockedError, SupersededError } from "./errors.js";
import { identify, type Identity, providerKey } from "./header.js";
import * as sql from "./statements.js";

function asHolder(isHolder: unknown): asserts isHolder {
  if (!isHolder) throw new SupersededError();
}

export class Recorder {
  private constructor(
    private readonly database: Database<Connection>,
    private readonly own: Identity,
    private journal: Pick<Loaded, "state" | "began" | "steps">,
  ) {}

  /** Creates the request's journal or takes it over. */
  static async open(database: Database<Connection>, header: string): Promise<Recorder> {
    const own = identify(header);
    const changes = (statement: string): Promise<number> => database.count(statement, own);
    const empty = (): Recorder =>
      new Recorder(database, own, { state: "open", began: own.since, steps: new Map() });
    if (await changes(sql.CREATE)) return empty();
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

  /** Returns the step's recorded result, or nothing if its work may run. */
  async visit(name: string, kind: StepKind, visited: Set<string>): Promise<string | undefined> {
    if (this.journal.steps.get(name)?.result === null) {
      // Its attempt may have recorded or withdrawn it meanwhile.
      const found = await this.database.load(this.own.key);
      asHolder(found && found.holder === this.own.attempt);
      this.journal = found;
    }
    const known = this.journal.steps.get(name);
    if (!known) {
      this.#checkAll(visited);
      if (this.journal.state === "open") return undefined;
      throw new BlockedError("the journal finished without it", name);
    }
    if (known.result !== null) return known.result;
    if (known.kind !== "call" || kind !== "call") {
      throw new BlockedError("it may have taken effect, and cannot be repeated", name);
    }
    if (known.ageMs < (this.own.provider_ms * 9n) / 10n) return undefined;
    throw new BlockedError("the provider may have forgotten its key", name);
  }

  providerKey(name: string): string {
    return providerKey(this.own.key, this.journal.began, name);
  }

  /** Commits the intent, makes the call, and returns the first result to be recorded. */
  async call(name: string, kind: StepKind, work: () => Promise<string>): Promise<string> {
    const step = { ...this.#step(name), kind };
    asHolder(this.journal.steps.has(name) || (await this.database.count(sql.START, step)));
    const result = await work();
    if (await this.database.count(sql.RECORD, { ...step, result })) return result;
    const [first] = await this.database.rows<{ result: string | null }>(sql.RESULT, step);
    asHolder(first?.result);
    return first.result;
  }

  async withdraw(name: string): Promise<void> {
    await this.database.count(sql.WITHDRAW, this.#step(name));
  }

  /** Records a step inside the transaction that `connection` has begun. */
  async within(connection: Connection, name: string, work: () => Promise<string>): Promise<string> {
    const step = { ...this.#step(name), kind: "transaction" };
    await run(connection, sql.LIMIT, { idle_ms: this.database.idleTimeoutMs });
    asHolder((await run(connection, sql.START, step)).rowCount);
    const result = await work();
    asHolder((await run(connection, sql.RECORD, { ...step, result })).rowCount);
    return result;
  }

  async finish(visited: Set<string>): Promise<void> {
    this.#checkAll(visited);
    asHolder(await this.database.count(sql.FINISH, this.own));
  }

  #checkAll(visited: Set<string>): void {
    const missed = [...this.journal.steps.keys()].find((name) => !visited.has(name));
    if (missed) throw new BlockedError("an earlier attempt ran it, but this one has not", missed);
  }

  #step(name: string): object {
    return { ...this.own, began: this.journal.began, name };
  }
}
