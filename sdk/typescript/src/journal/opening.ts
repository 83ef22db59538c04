/** Makes an attempt the holder of its request's journal. */

import type { Loaded, Statements } from "./database.js";
import { blocked, type JournalError, SupersededError, WrongDatabaseError } from "./errors.js";
import type { Identity } from "./header.js";
import * as sql from "./statements.js";

export interface Opened extends Pick<Loaded, "state" | "began" | "steps" | "writes"> {
  /** This attempt has inserted the journal's row. */
  isCreated?: boolean;
}

/** Creates the journal or takes it over. */
export async function openJournal(database: Statements, own: Identity): Promise<Opened> {
  const changes = (statement: string): Promise<number> => database.count(statement, own);
  const created: Opened = { state: "open", began: own.began, steps: new Map(), isCreated: true };
  const mayCreate = !mustExist(own);
  if (mayCreate && (await changes(sql.CREATE))) return created;

  // An operator who has reopened the journal may have discarded an open step.
  const before = own.open.length ? await database.load(own.key) : undefined;
  const isRepaired = before?.state === "open" && before.holder === null;

  if (own.released) await changes(sql.REVIVE);
  const isHeld = await changes(sql.TAKE_OVER);
  if (!isHeld && mayCreate && (await changes(sql.REPLACE))) await changes(sql.CLEAR);

  const found = await database.load(own.key);
  // The row that `create` met may have been pruned since.
  if (!found && mayCreate && (await changes(sql.CREATE))) return created;

  const isBehind = !mayCreate && lacksSteps(own, found, isRepaired ? [] : own.open);
  if (found?.holder === own.attempt && !isBehind) return found;

  if (own.pin !== undefined) {
    const actual = await database.identify();
    if (actual !== own.pin) throw new WrongDatabaseError(actual);
  }
  if (isBehind) throw blocked("behind", "recorded steps are missing; is this the right database?");
  throw refusal(own, found);
}

function mustExist({ finished, open, lost, released, knownBegan }: Identity): boolean {
  if (finished > 0 || open.length > 0) return true;
  return !lost && (released || knownBegan !== undefined);
}

/** Whether the database knows less of this request than the cluster does. */
function lacksSteps(own: Identity, found: Loaded | undefined, open: string[]): boolean {
  if (!found) return true;
  if (found.since !== own.since) return found.since < own.since && found.state === "finished";
  if (!own.lost && (own.knownBegan ?? found.began) !== found.began) return true;

  const results = [...found.steps.values()].filter((step) => step.result !== null);
  if (results.length < own.finished) return true;
  return found.state !== "closed" && open.some((name) => !found.steps.has(name));
}

function refusal(own: Identity, found?: Loaded): JournalError {
  if (!found) return blocked("pruned", "it is older than the retention, and has no journal");
  if (found.state === "closed") return blocked("closed", "an operator has closed the journal");
  if (found.since > own.since || found.digest !== own.digest) {
    return blocked("reused", "the journal belongs to another request");
  }
  return new SupersededError();
}
