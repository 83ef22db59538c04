import { randomUUID } from "node:crypto";
import { setImmediate } from "node:timers/promises";

/** Returns the journal header of a new request. */
export function newHeader(): string {
  return `"${randomUUID()}"; since=${Date.now()}; digest="d"; retention=3600; provider=3600`;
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
