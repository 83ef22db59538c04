/** Tells what a step has written, from the statements that the adapters see. */

import type { Adapter } from "../core/adapter.js";
import { currentWork, originatingWork } from "../core/context.js";
import { warn } from "../core/errors.js";
import { Answer } from "../core/host.js";
import type { Work } from "../core/work.js";

/** Strings and comments, whose words mean nothing. */
const QUOTED = /'[^']*'|"[^"]*"|--.*|\/\*[^]*?\*\/|(\$\w*\$)[^]*?\1/g;
const WRITE = /(^|;)\s*(insert|update|delete|merge|replace|truncate)\b/i;
const WRITE_IN_WITH = /^\s*with\b[^]*[()]\s*((insert|merge)\s+into|update|delete\s+from)\s/i;

/** The calls that have written in the transactions around them. */
const writers = new WeakSet<Work>();

export function wrote(call: Work, adapter: Adapter<unknown>): Answer {
  if (writers.has(call)) return Answer.Yes;
  const library = adapter.unwatchedLibrary?.();
  if (!library) return Answer.No;

  warn(
    `oncegate cannot see the statements of this version of ${library}, so every call inside a ` +
      "transaction counts as one that writes there",
  );
  return Answer.Unknown;
}

/** Adapters call this before a write that is not part of a step's transaction. */
export function checkStrayWrite(): void {
  currentWork()?.checkStrayWrite();
}

/** Adapters call this before each statement in a transaction, which `handle` identifies. */
export function checkStatement(handle: unknown, text: unknown, isKnownWrite = false): void {
  const work = originatingWork();
  (work?.step.parent ?? work)?.checkStatement(handle, text);
  if (work?.step.parent?.uses(handle) && (isKnownWrite || hasWrite(text))) {
    writers.add(work);
    work.warnOfWriteInParent();
  }
}

/** Whether the text is certain to write, even after a comment, a statement or a `WITH` clause. */
export function isWrite(statement: unknown): boolean {
  if (typeof statement !== "string") return false;
  const words = statement.replace(QUOTED, " ");
  return WRITE.test(words) || WRITE_IN_WITH.test(words);
}

/** Whether the text may write. */
function hasWrite(text: unknown): boolean {
  const inner = /([();\n]|\*\/)[ \t]*(insert|update|delete|merge)\s/i;
  return isWrite(text) || (typeof text === "string" && inner.test(text));
}
