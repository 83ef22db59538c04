// Saves the audit entries that match a filter as a file.

import * as api from "./api.js";
import { h } from "./dom.js";
import { integer } from "./format.js";

/** The file is built in memory. */
const ENTRIES_MAX = 100_000;
const PAGE_SIZE = "1000";

const COLUMNS = /** @type {const} */ ([
  "id",
  "at",
  "by",
  "action",
  "outcome",
  "tenant",
  "operation",
  "record",
  "log_id",
  "reason",
  "error",
  "details",
  "key",
]);

/**
 * Saves all matching entries, or nothing.
 * @param {Record<string, string>} filter
 * @param {"csv" | "ndjson"} format
 * @param {(count: number) => boolean} proceed Told the progress; returns false to cancel.
 */
export async function exportEntries(filter, format, proceed) {
  /** @type {AuditEntry[]} */
  const entries = [];
  let after = "";
  do {
    if (!proceed(entries.length)) return;
    const page = await api.audit({ ...filter, after, limit: PAGE_SIZE });
    entries.push(...page.entries);
    if (entries.length > ENTRIES_MAX)
      throw new Error(`Over ${integer(ENTRIES_MAX)} entries match. Choose a shorter period.`);
    after = page.next ?? "";
  } while (after);
  const [type, lines] =
    format === "csv"
      ? ["text/csv", [COLUMNS.join(","), ...entries.map(csvRow)]]
      : ["application/x-ndjson", entries.map((it) => JSON.stringify(it))];
  const parts = lines.map((line) => `${line}\n`);
  const href = URL.createObjectURL(new Blob(parts, { type }));
  const link = h("a", { href, download: `oncegate-audit.${format}` });
  /** @type {HTMLElement} */ (link).click();
  URL.revokeObjectURL(href);
}

/** @param {AuditEntry} entry */
const csvRow = (entry) => COLUMNS.map((name) => csvField(entry[name] ?? "")).join(",");

/**
 * Quotes a value, and marks as text anything that a spreadsheet would evaluate as a formula. One
 * that splits at semicolons or tabs ignores the quotes, so those and line breaks start cells too.
 * @param {unknown} value
 */
function csvField(value) {
  const text = typeof value === "string" ? value : JSON.stringify(value);
  const marked = text.replace(/[^;\t\r\n]+/g, (part) =>
    /^[\s\p{Cc}"]*[=+\-@]/u.test(part) ? `'${part}` : part,
  );
  return `"${marked.replaceAll('"', '""')}"`;
}
