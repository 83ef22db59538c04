/** Compiles only if result types describe what `run` returns. */

import type { Client, Jsonified } from "oncegate";

type Equal<A, B> = [A, B] extends [B, A] ? true : false;
const check = <T extends true>(value?: T): unknown => value;

interface Receipt {
  id: string;
  lines: { amount: number }[];
  note?: string;
}

declare class Money {
  cents: number;
  format(): string;
}

interface Tree<T> {
  value: T;
  children: Tree<T>[];
}

check<Equal<Jsonified<Tree<Date>>, Tree<string>>>();
check<Equal<Jsonified<Receipt>, Receipt>>();
check<Equal<Jsonified<{ at?: Date; all: Date[] }>, { at?: string; all: string[] }>>();
check<Equal<Jsonified<[Date, undefined]>, [string, null]>>();
check<Equal<Jsonified<Receipt | undefined>, Receipt | null>>();
check<Equal<keyof Jsonified<Money>, "cents">>();
check<Equal<keyof Jsonified<Map<string, number>>, never>>();
check<Equal<Jsonified<Record<string, unknown>>, Record<string, unknown>>>();

export async function calls(client: Client, receipt: Receipt): Promise<[Receipt, string, Date]> {
  const now = (): Date => new Date();
  // @ts-expect-error -- the result is a string
  (await client.run("jobs", 1, null, now)).getTime();
  const [item] = await client.runBatch("jobs", [{ key: 1n, payload: 1 }], async () => now());
  // @ts-expect-error -- the result is a string
  if (item.status === "fulfilled") item.value.getTime();
  await (client.run("jobs", 1, null, async () => {}) satisfies Promise<void>);
  const serializer = { encode: (date: Date) => date, decode: (text: string) => new Date(text) };
  return [
    await client.run<Receipt>("jobs", "key", null, async () => receipt, { lease: "5s" }),
    (await client.execute("jobs", 1, null, now)).value,
    await client.run("jobs", 1, null, now, { serializer }),
  ];
}
