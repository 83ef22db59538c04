/** What each library does with constraints, mistakes and pools. `payments.run` is unique. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { FinalError } from "oncegate";
import * as oncegate from "oncegate/journal";
import { type Attempt, isConstraintViolation, Journal, JournalError } from "oncegate/journal";
import type { EntityManager } from "typeorm";

import { type Library, open } from "./libraries.js";
import { gate, newHeader } from "./support.js";

const POOL_SIZE = 3;
const [url, ...names] = process.argv.slice(2);
const isMysql = url.startsWith("mysql:");
const newRow = (): { id: string; run: string } => ({ id: randomUUID(), run: randomUUID() });

const observer = await open("knex", url, 2);
async function rowsOf({ id }: { id: string }): Promise<number> {
  const adapter = observer.source as oncegate.Adapter<unknown>;
  return (await adapter.query("SELECT run FROM payments WHERE id = $1", [id])).rows.length;
}

function begin(it: Library, header = newHeader(), options = {}): Promise<Attempt<unknown>> {
  const defaults = { poolTimeoutMs: 60_000, callPool: observer.source };
  return new Journal(it.source, { ...defaults, ...options }).beginHeader(header);
}

async function violationIsFinal(it: Library): Promise<void> {
  // In PostgreSQL, a trigger refuses the second value at COMMIT.
  for (const run of isMysql ? ["taken"] : ["taken", "deferred"]) {
    const [header, row] = [newHeader(), newRow()];
    let runs = 0;
    const save = async (db: unknown): Promise<void> => {
      runs++;
      await it.insert(db, row);
      await it.insert(db, { ...row, run });
    };
    for (const refund of ["💳", "second"]) {
      const attempt = await begin(it, header);
      const saved = attempt.transaction("save", save, { finalOn: isConstraintViolation });
      await assert.rejects(saved, FinalError);
      assert.equal(await attempt.call("refund", () => refund), "💳");
      assert.equal(await attempt.finish(409), "complete; effects");
    }
    assert.deepEqual([runs, await rowsOf(row)], [1, 0]);
  }
}

async function leftoverWorkCommitsNothing(it: Library): Promise<void> {
  const [row, attempt] = [newRow(), await begin(it)];
  let leftover = Promise.resolve();
  const insertMany = async (db: unknown): Promise<void> => {
    for (let n = 0; n < 10; n++) await it.insert(db, { ...row, run: randomUUID() });
  };
  const save = (db: unknown): Promise<unknown> =>
    Promise.all([(leftover = insertMany(db)), Promise.reject(new RangeError())]);
  await assert.rejects(attempt.transaction("save", save), RangeError);
  await assert.rejects(leftover);
  assert.equal(await rowsOf(row), 0);
}

async function stalledWorkWritesNothingAfterATakeover(it: Library): Promise<void> {
  const [header, row, arrived, released] = [newHeader(), newRow(), gate(), gate()];
  const first = await begin(it, header, { idleTimeoutMs: 1000 });
  const stalled = first.transaction("save", async (db) => {
    arrived.open();
    await released.opened;
    await it.insert(db, { ...row, run: randomUUID() });
  });
  await arrived.opened;
  const second = await begin(it, header);
  await second.transaction("save", async (db) => void (await it.insert(db, row)));
  await Promise.all(Array.from({ length: POOL_SIZE }, () => begin(it)));
  released.open();
  await assert.rejects(stalled);
  assert.deepEqual([await second.finish(201), await rowsOf(row)], ["complete", 1]);
}

async function strayWriteIsRefused(it: Library, name: string): Promise<void> {
  const row = newRow();
  const write = async (db: unknown): Promise<void> => void (await it.insert(db, row));
  const mistakes = [() => write(it.root), () => it.hold(write)];
  if (name.startsWith("postgres")) {
    mistakes.push(async () => {
      const reserved = await (it.root as { reserve(): Promise<{ release(): void }> }).reserve();
      await write(reserved).finally(() => reserved.release());
    });
  }
  for (const mistake of mistakes) {
    const attempt = await begin(it);
    await assert.rejects(attempt.transaction("save", mistake), /"save" writes outside/);
    assert.deepEqual([await attempt.finish(400), await rowsOf(row)], ["incomplete", 0]);
  }
  await (await begin(it)).call("log", () => write(it.root));
  assert.equal(await rowsOf(row), 1);
}

async function anotherPoolCannotWriteInAStep(it: Library, name: string): Promise<void> {
  const other = await open(name, url, 2);
  const row = newRow();
  const write = async (db: unknown): Promise<void> =>
    void (await other.insert(db, { ...row, run: randomUUID() }));
  try {
    for (const mistake of [() => write(other.root), () => other.hold(write)]) {
      const attempt = await begin(it);
      await assert.rejects(attempt.transaction("save", mistake), (error: Error) =>
        /"save" writes outside.* call or callOnce/.test(String(error.cause ?? error)),
      );
      assert.deepEqual([await attempt.finish(400), await rowsOf(row)], ["incomplete", 0]);
    }

    const attempt = await begin(it);
    await attempt.transaction("read", () => other.raw(other.root, "SELECT 1"));
    await attempt.callOnce("log", () => other.hold(write));
    const audit = (): unknown => attempt.callOnce("audit", () => write(other.root), { payload: 1 });
    await attempt.transaction("save", audit, { withCalls: true });
    await write(other.root);
    const unrecorded = await new Journal(it.source).beginHeader(undefined);
    await unrecorded.transaction("save", () => write(other.root));
    assert.deepEqual([await attempt.finish(201), await rowsOf(row)], ["complete", 4]);
  } finally {
    await other.close();
  }
}

async function otherRequestsWriteBesideAStep(it: Library, name: string): Promise<void> {
  const other = await open(name, url, 1);
  type Callbacks = { query(text: string, done: (error: unknown) => void): void };
  const pool = (Reflect.get(other.root as object, "pool") ?? other.root) as Callbacks;
  const readAndWrite = (): Promise<unknown> =>
    new Promise((resolve) =>
      pool.query("SELECT 1", () => pool.query("DELETE FROM payments WHERE false", resolve)),
    );

  // The step opens the pool's only connection, and releases it to the waiting request.
  const held = gate();
  const request = held.opened.then(readAndWrite);
  const step = (await begin(it)).transaction("save", async () => {
    await other.hold(async (db) => {
      held.open();
      await other.raw(db, "SELECT 1");
    });
    assert.ifError(await request);
    assert.match(String(await readAndWrite()), /"save" writes outside/);
  });
  await step.finally(() => other.close());
}

async function theLibrarysResultsAreRecorded(it: Library, name: string): Promise<void> {
  const row = newRow();
  const attempt = await begin(it);
  await attempt.transaction("insert", (db) => it.insert(db, row));
  await attempt.transaction("select", (db) => it.raw(db, "SELECT id, now() FROM payments LIMIT 1"));
  // Prisma's method for raw statements always counts as a write.
  if (name !== "prisma") await attempt.transaction("outside", () => it.raw(it.root, "SELECT 1"));
  assert.deepEqual([await attempt.finish(201), await rowsOf(row)], ["complete", 1]);
}

async function savepointsBelongToTheStep(it: Library, name: string): Promise<void> {
  const method = name.startsWith("postgres") ? "savepoint" : "transaction";
  const row = newRow();
  const saved = (await begin(it)).transaction("save", async (db) => {
    const write = async (inner: unknown): Promise<void> => void (await it.insert(inner, row));
    await (db as Record<string, Library["hold"]>)[name === "prisma" ? `$${method}` : method](write);
    await it.insert(db, { ...row, run: randomUUID() });
    throw new RangeError();
  });
  await assert.rejects(saved, RangeError);
  assert.equal(await rowsOf(row), 0);
}

async function adapterRefusesATransaction(it: Library, name: string): Promise<void> {
  const adapter = Reflect.get(oncegate, `${name.replace(/3|Js/, "")}Adapter`);
  await it.hold(async (db) => assert.throws(() => adapter(db), /not a connection or a trans/));
}

async function starvedPoolFailsAndLosesNoOutcome(it: Library): Promise<void> {
  const [sent, unsent, released, starved] = [newHeader(), newHeader(), gate(), gate()];
  const options = { poolTimeoutMs: 2500 };
  const [first, second] = [await begin(it, sent, options), await begin(it, unsent, options)];
  const holders: Promise<unknown>[] = [];
  const recorded = first.callOnce("receipt", async () => {
    for (const held of Array.from({ length: POOL_SIZE }, gate)) {
      holders.push(it.hold(() => Promise.all([held.open(), released.opened])));
      await held.opened;
    }
    starved.open();
    return "sent";
  });
  await Promise.race([starved.opened, recorded]);
  const never = (): never => assert.fail("the work ran");
  const steps = [recorded, second.callOnce("receipt", never), second.transaction("save", never)];
  const failures = steps.map((step) => assert.rejects(step, /pool of its own/));
  await Promise.all(failures).finally(released.open);
  await Promise.all(holders);
  const journal = new Journal(it.source);
  while ((await journal.inspect(sent))?.steps[0].result !== "sent") await sleep(20);
  while ((await journal.inspect(unsent))?.steps.length) await sleep(20);
}

async function busyPoolDoesNotFail(it: Library): Promise<void> {
  const use = (db: unknown): Promise<unknown> => sleep(200).then(() => it.insert(db, newRow()));
  const queue = Array.from({ length: 16 * POOL_SIZE }, () => it.hold(use));
  await queue[0];
  await Promise.all([begin(it, newHeader(), { poolTimeoutMs: 2500 }), ...queue]);
}

async function moreRequestsThanConnectionsFinish(it: Library): Promise<void> {
  const { id } = newRow();
  const pay = async (): Promise<void> => {
    const attempt = await begin(it);
    const save = async (db: unknown): Promise<void> => {
      await it.insert(db, { id, run: randomUUID() });
    };
    await Promise.all([attempt.transaction("save", save), attempt.call("charge", (key) => key)]);
    assert.equal(await attempt.finish(201), "complete");
    await assert.rejects(attempt.transaction("late", save), JournalError);
  };
  await Promise.all(Array.from({ length: 2 * POOL_SIZE }, pay));
  assert.equal(await rowsOf({ id }), 2 * POOL_SIZE);
}

/** Each victim has two more writes: one that is queued already, and one that it sends later. */
async function deadlockCommitsNothing(library: Library): Promise<void> {
  for (const join of ["all", "allSettled"]) {
    const accounts = [newRow(), newRow()];
    for (const account of accounts) await library.insert(library.root, account);
    const locked = [gate(), gate()];

    const transfer = async (from: number): Promise<boolean> => {
      const { id } = newRow();
      const header = newHeader();
      let late: Promise<unknown> | undefined;
      const work = async (db: unknown): Promise<void> => {
        const lock = async ({ run }: { run: string }): Promise<unknown> =>
          library.raw(db, `UPDATE payments SET id = 'locked' WHERE run = '${run}'`);
        const book = async (): Promise<unknown> => library.insert(db, { id, run: randomUUID() });
        await lock(accounts[from]);
        locked[from].open();
        await locked[1 - from].opened;

        const writes = [lock(accounts[1 - from]), book()];
        late = Promise.allSettled(writes).then(book);
        await (join === "all" ? Promise.all([...writes, late]) : late);
      };
      const run = async (): Promise<void> => (await begin(library, header)).transaction("t", work);

      const [first] = await Promise.allSettled([run()]);
      await Promise.allSettled([late]);
      await run();
      assert.equal(await rowsOf({ id }), 2);
      return first.status === "rejected";
    };
    assert.deepEqual((await Promise.all([0, 1].map(transfer))).sort(), [false, true]);
  }
}

async function rollbackKeepsTheCalls(library: Library): Promise<void> {
  const header = newHeader();
  const row = newRow();
  let charges = 0;
  const checkout = async (last: string): Promise<unknown> => {
    const work = async (db: unknown): Promise<void> => {
      await library.insert(db, row);
      await oncegate.currentAttempt().callOnce("charge", () => ++charges, { payload: 10n });
      await library.raw(db, last);
    };
    const attempt = await begin(library, header);
    await attempt.transaction("checkout", work, { withCalls: true });
    return attempt.finish(201);
  };

  const duplicate = "INSERT INTO payments VALUES ('', 'taken')";
  await assert.rejects(checkout(duplicate), isConstraintViolation);
  await assert.rejects(checkout("COMMIT"), /must not end/);
  assert.equal(await rowsOf(row), 0);
  assert.deepEqual([await checkout("SELECT 1"), charges, await rowsOf(row)], ["complete", 1, 1]);
}

async function onlyALostWriteBlocks(library: Library): Promise<void> {
  const digest = "66cbc65f4fad75190163b4c769082992e9b29c552b23417c0755733337ec04ed";
  const cases = [
    { fate: "commits", error: /^$/, marker: "complete" },
    { fate: "declines", error: /declined/, marker: "complete" },
    {
      fate: "crashes",
      error: /was rolled back/,
      marker: `blocked; step="${"c".repeat(56)}~${digest}/writes"`,
    },
  ];
  for (const { fate, error, marker } of cases) {
    const header = newHeader();
    const row = newRow();
    let charges = 0;
    const work = async (db: unknown): Promise<string> => {
      const charge = async (): Promise<void> => {
        charges++;
        await library.insert(db, row);
        if (fate === "declines") throw new FinalError("declined");
      };
      await oncegate.currentAttempt().call("c".repeat(121), charge, { payload: 1 });
      if (fate === "crashes") throw new RangeError();
      return "";
    };
    const checkout = (attempt: Attempt<unknown>): Promise<string> =>
      attempt.transaction("checkout", work, { withCalls: true }).catch(String);

    await checkout(await begin(library, header));
    const resent = await begin(library, header);
    assert.match(await checkout(resent), error);
    assert.equal(await resent.finish(fate === "declines" ? 409 : 201), marker);
    assert.deepEqual([charges, await rowsOf(row)], [1, fate === "commits" ? 1 : 0]);
  }
}

async function isolationIsTheHandlers(library: Library): Promise<void> {
  const adapter = library.source as oncegate.Adapter<unknown>;
  for (const isolation of ["read committed", "repeatable read"] as const) {
    const row = newRow();
    const count = async (db: unknown): Promise<number> =>
      (await adapter.query(`SELECT id FROM payments WHERE run = '${row.run}'`, [], db)).rows.length;
    const hasRead = gate();
    const inserted = hasRead.opened.then(() => observer.insert(observer.root, row));
    const work = async (db: unknown): Promise<number> => {
      await count(db);
      hasRead.open();
      await inserted;
      return count(db);
    };
    const seen = await (await begin(library)).transaction("read", work, { isolation });
    assert.equal(seen, Number(isolation === "read committed"));
  }
}

async function noSuccessWithoutTheAfterCommitHook(library: Library): Promise<void> {
  const { subscribers } = (library.root as EntityManager).connection;
  for (const withCalls of [false, true]) {
    for (const fate of ["returns", "throws", "stalls"]) {
      const header = newHeader();
      const row = newRow();
      const reached = gate();
      const mayReturn = gate();
      let hooks = 0;
      subscribers.push({
        async afterTransactionCommit(): Promise<void> {
          hooks++;
          reached.open();
          if (fate === "throws") throw new RangeError();
          if (fate === "stalls") await mayReturn.opened;
        },
      });
      const save = async (): Promise<string> => {
        const attempt = await begin(library, header);
        const work = async (db: unknown): Promise<void> => void (await library.insert(db, row));
        await attempt.transaction("save", work, { withCalls }).catch(() => undefined);
        return String(await attempt.finish(201));
      };

      const first = save();
      await (fate === "stalls" ? reached.opened : first);
      const resent = await save();
      mayReturn.open();
      await first;
      subscribers.pop();
      const expected = fate === "returns" ? "complete" : 'blocked; step="save"';
      assert.deepEqual([resent, hooks, await rowsOf(row)], [expected, 1, 1]);
      if (fate === "stalls") assert.equal(await save(), "complete");
    }
  }
}

async function prismaTimeoutRollsBack(library: Library): Promise<void> {
  const row = newRow();
  const source = oncegate.prismaAdapter(library.root as never, { timeout: 1000 });
  const stalled = (await begin({ ...library, source })).transaction("save", async (db) => {
    await library.insert(db, row);
    await gate().opened;
  });
  await assert.rejects(stalled, /timeout of 1000 ms/);
  assert.equal(await rowsOf(row), 0);
}

async function sessionsAreRestored(library: Library): Promise<void> {
  const adapter = library.source as oncegate.Adapter<unknown>;
  const changed = `
    SELECT 1 FROM DUAL WHERE @@SESSION.wait_timeout <> @@GLOBAL.wait_timeout
      OR NOT @@autocommit OR @@transaction_read_only`;
  const sessions = Array.from({ length: POOL_SIZE }, () => adapter.query(changed, []));
  assert.deepEqual((await Promise.all(sessions)).flatMap(({ rows }) => rows), []);
}

const unlessMysql = isMysql ? [] : names;

/** Each check, and the libraries to which it does not apply. */
const CHECKS: [(it: Library, name: string) => Promise<void>, string[]][] = [
  [violationIsFinal, []],
  [leftoverWorkCommitsNothing, []],
  [stalledWorkWritesNothingAfterATakeover, []],
  [strayWriteIsRefused, []],
  [anotherPoolCannotWriteInAStep, ["prisma", "typeorm", "knex"]],
  [otherRequestsWriteBesideAStep, names.filter((name) => name !== "pg" && name !== "mysql2")],
  [theLibrarysResultsAreRecorded, []],
  [savepointsBelongToTheStep, ["pg", "mysql2"]],
  [adapterRefusesATransaction, ["pg"]],
  [starvedPoolFailsAndLosesNoOutcome, []],
  [busyPoolDoesNotFail, []],
  [moreRequestsThanConnectionsFinish, []],
  [deadlockCommitsNothing, unlessMysql],
  [rollbackKeepsTheCalls, []],
  [onlyALostWriteBlocks, []],
  [isolationIsTheHandlers, ["pg"]],
  [noSuccessWithoutTheAfterCommitHook, names.filter((name) => name !== "typeorm")],
  [prismaTimeoutRollsBack, names.filter((name) => !isMysql || name !== "prisma")],
  [sessionsAreRestored, unlessMysql],
];

const libraries: Library[] = [];
for (const name of names) libraries.push(await open(name, url, POOL_SIZE));
const journals = libraries.map((it) => new Journal(it.source, { poolTimeoutMs: 60_000 }));
await Promise.all(journals.map((it) => it.createTables()));

describe("adapters", { concurrency: true }, () => {
  after(() => Promise.all([observer, ...libraries].map((it) => it.close())));
  for (const [index, name] of names.entries()) {
    describe(name, { concurrency: false }, () => {
      for (const [check] of CHECKS.filter(([, exempt]) => !exempt.includes(name))) {
        test(check.name, { timeout: 40_000 }, () => check(libraries[index], name));
      }
    });
  }
});
