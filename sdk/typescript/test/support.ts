import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { Server } from "node:http";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";

/** Returns the journal header of a new request. */
export function newHeader(): string {
  return `"${randomUUID()}"; since=${Date.now()}; digest="d"; retention=3600; provider=3600`;
}

/** Reads a file of sdk/tests/vectors. */
export function vectors<T>(name: string): T {
  return JSON.parse(readFileSync(`${process.env.VECTORS}/${name}.json`, "utf8"));
}

/** Serves on loopback until the test ends, and returns the origin. */
export async function listen(context: TestContext, server: Server): Promise<string> {
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export function gate(): { opened: Promise<void>; open: () => void } {
  let open = (): void => undefined;
  return { opened: new Promise((resolve) => (open = resolve)), open };
}

/** Returns the text of the warnings that `action` causes. */
export async function warningsOf(action: () => Promise<unknown>): Promise<string> {
  const lines: string[] = [];
  const listener = (warning: Error): number => lines.push(warning.message);
  await setImmediate();
  process.on("warning", listener);
  await action();
  await setImmediate();
  process.off("warning", listener);
  return lines.join("\n");
}
