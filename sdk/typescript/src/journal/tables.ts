/** Creates and migrates the journal's tables. */

import type { Database } from "./database.js";
import { migration, migrationAdvice, schema } from "./dialect.js";
import { warn } from "./errors.js";
import { isDefinite } from "./sqlstate.js";
import * as sql from "./statements.js";

const LOCK_TRIES = 3;

export async function createTables<C>(database: Database<C>): Promise<void> {
  const { dialect } = database;
  const columns = (): Promise<{ name: string }[]> => database.rows(sql.COLUMNS);
  if (!(await columns()).length) {
    const lock = dialect === "postgresql" ? [sql.LOCK_SCHEMA] : [];
    await database.transact(undefined, async (_, run) => {
      for (const statement of [...lock, ...schema(dialect)]) await run(statement);
    });
  }
  for (const statement of migration(dialect)) {
    let failure: unknown;
    // Another replica may add the column first, so only the catalog tells whether this worked.
    const isAdded = async (): Promise<boolean> =>
      (await columns()).some(({ name }) => statement.includes(`COLUMN ${name} `));
    for (let tries = 0; !(await isAdded()); tries++) {
      if (tries === LOCK_TRIES || isDefinite(failure)) {
        return warn(`${String(failure)}; ${migrationAdvice(dialect)}`);
      }
      await database
        .transact(sql.LIMIT_LOCK, (_, run) => run(statement))
        .catch((error: unknown) => (failure = error));
    }
  }
}
