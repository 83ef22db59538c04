/** Opens each database library. This compiles only if a step gets that library's own type. */

import type { Knex } from "knex";
import type { PoolConnection } from "mysql2/promise";
import * as journal from "oncegate/journal";
import type { Pool, PoolClient } from "pg";
import type { TransactionSql } from "postgres";
import type { EntityManager } from "typeorm";

import type { Prisma } from "./prisma-postgresql/client.js";

type Row = { id: string; run: string };

export interface Library<T = unknown> {
  source: journal.Pool<T> | journal.Adapter<T>;
  insert(db: T, row: Row): PromiseLike<unknown>;
  raw(db: T, text: string): PromiseLike<unknown>;
  /** The client that is outside any transaction. */
  root: unknown;
  /** Holds a connection while `work` runs, as the application would. */
  hold(work: (db: unknown) => Promise<unknown>): Promise<unknown>;
  close(): Promise<unknown>;
}

type Opener = (url: string, max: number) => Promise<Library>;

/** `T` is inferred only from the source, and must not be `any`. */
function library<T>(
  source: Library<T>["source"],
  rest: NoInfer<unknown extends T ? never : Omit<Library<T>, "source">>,
): Library {
  return { source, ...(rest as Omit<Library, "source">) };
}

const isMysql = (url: string): boolean => url.startsWith("mysql:");

async function pgPool(connectionString: string, max: number): Promise<Pool> {
  const { Pool } = await import("pg");
  return new Pool({ connectionString, max }).on("error", console.error);
}

const pg: Opener = async (url, max) => {
  const root = await pgPool(url, max);
  return library(root, {
    root,
    insert: (db, { id, run }) =>
      (db satisfies PoolClient).query("INSERT INTO payments VALUES ($1, $2)", [id, run]),
    raw: (db, text) => db.query(text),
    hold: (work) => root.connect().then((it) => work(it).finally(() => it.release())),
    close: () => root.end(),
  });
};

const mysql2: Opener = async (uri, connectionLimit) => {
  const root = (await import("mysql2/promise")).createPool({ uri, connectionLimit });
  return library(journal.mysql2Adapter(root), {
    root,
    insert: (db, { id, run }) =>
      (db satisfies PoolConnection).execute("INSERT INTO payments VALUES (?, ?)", [id, run]),
    raw: (db, text) => db.query(text),
    hold: (work) => root.getConnection().then((it) => work(it).finally(() => it.release())),
    close: () => root.end(),
  });
};

const postgres: Opener = async (url, max) => {
  const { default: connect } = await import("postgres");
  const root = connect(url, { max, transform: connect.camel, onnotice: console.error });
  return library(journal.postgresAdapter(root), {
    root,
    insert: (sql, row) => (sql satisfies TransactionSql)`INSERT INTO payments ${sql(row)}`,
    raw: (db, text) => db.unsafe(text),
    hold: (work) => root.begin(work),
    close: () => root.end(),
  });
};

const postgres3: Opener = async (url, max) => {
  const root = (await import("postgres3")).default(url, { max, onnotice: console.error });
  return library(journal.postgresAdapter(root), {
    root,
    insert: (sql, row) => sql`INSERT INTO payments ${sql(row)}`,
    raw: (db, text) => db.unsafe(text),
    hold: (work) => root.begin(work),
    close: () => root.end({ timeout: 0 }),
  });
};

const knex: Opener = async (connection, max) => {
  const client = isMysql(connection) ? "mysql2" : "pg";
  const log = { warn: console.error };
  const root = (await import("knex")).default({ client, connection, pool: { min: 0, max }, log });
  return library(journal.knexAdapter(root), {
    root,
    insert: (trx, row) => (trx satisfies Knex.Transaction)("payments").insert(row),
    raw: (db, text) => db.raw(text),
    hold: (work) => root.transaction(work),
    close: () => root.destroy(),
  });
};

const typeorm: Opener = async (url, poolSize) => {
  const { DataSource, EntitySchema } = await import("typeorm");
  const columns = { id: { type: String }, run: { type: String, primary: true } };
  const payments = new EntitySchema<Row>({ name: "payments", columns });
  const type = isMysql(url) ? "mysql" : "postgres";
  const source = new DataSource({ type, url, poolSize, entities: [payments] });
  const adapter = journal.typeormAdapter(source);
  await source.initialize();
  return library(adapter, {
    root: source.manager,
    insert: (manager, row) => (manager satisfies EntityManager).insert(payments, row),
    raw: (db, text) => db.query(text),
    hold: (work) => source.transaction(work),
    close: () => source.destroy(),
  });
};

const prisma: Opener = async (url, max) => {
  if (isMysql(url)) return prismaMysql(url, max);
  const { PrismaPg } = await import("@prisma/adapter-pg");
  const { PrismaClient } = await import("./prisma-postgresql/client.js");
  const root = new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max }) });
  return library(journal.prismaAdapter(root), {
    root,
    insert: (tx, data) => (tx satisfies Prisma.TransactionClient).payments.create({ data }),
    raw: (db, text) => db.$executeRawUnsafe(text),
    hold: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 60_000 }),
    close: () => root.$disconnect(),
  });
};

/** This client also has an extension. */
const prismaMysql: Opener = async (url, max) => {
  const { PrismaMariaDb } = await import("@prisma/adapter-mariadb");
  const { PrismaClient } = await import("./prisma-mysql/client.js");
  const adapter = new PrismaMariaDb(`${url}?connectionLimit=${max}&acquireTimeout=60000`);
  const root = new PrismaClient({ adapter }).$extends({ client: { $copy: (row: Row) => row } });
  return library(journal.prismaAdapter(root), {
    root,
    insert: (tx, row) => tx.payments.create({ data: tx.$copy(row) }),
    raw: (db, text) => db.$executeRawUnsafe(text),
    hold: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 60_000 }),
    close: () => root.$disconnect(),
  });
};

const drizzle: Opener = async (url, max) => {
  if (isMysql(url)) return drizzleMysql(url, max);
  const { pgTable, text } = await import("drizzle-orm/pg-core");
  const payments = pgTable("payments", { id: text(), run: text() });
  const driver = await import("drizzle-orm/node-postgres");
  const root = driver.drizzle(await pgPool(url, max), { schema: { payments } });
  return library(journal.drizzleAdapter(root), {
    root,
    insert: (tx, row) => tx.insert(payments).values(row).then(() => tx.query.payments.findFirst()),
    raw: (db, text) => db.execute(text),
    hold: (work) => root.transaction(work),
    close: () => root.$client.end(),
  });
};

const drizzleMysql: Opener = async (uri, connectionLimit) => {
  const { mysqlTable, text } = await import("drizzle-orm/mysql-core");
  const payments = mysqlTable("payments", { id: text(), run: text() });
  const driver = await import("drizzle-orm/mysql2");
  const root = driver.drizzle({ connection: { uri, connectionLimit } });
  return library(journal.drizzleAdapter(root), {
    root,
    insert: (tx, row) => tx.insert(payments).values(row),
    raw: (db, text) => db.execute(text),
    hold: (work) => root.transaction(work),
    close: () => root.$client.promise().end(),
  });
};

const drizzleJs: Opener = async (url, max) => {
  const { pgTable, text } = await import("drizzle-orm/pg-core");
  const payments = pgTable("payments", { id: text(), run: text() });
  const root = (await import("drizzle-orm/postgres-js")).drizzle({ connection: { url, max } });
  return library(journal.drizzleAdapter(root), {
    root,
    insert: (tx, row) => tx.insert(payments).values(row),
    raw: (db, text) => db.execute(text),
    hold: (work) => root.transaction(work),
    close: () => root.$client.end(),
  });
};

export function open(name: string, url: string, max: number): Promise<Library> {
  const openers = { pg, mysql2, postgres, postgres3, knex, typeorm, prisma, drizzle, drizzleJs };
  return openers[name as keyof typeof openers](url, max);
}
