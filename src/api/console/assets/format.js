// Formats values for display.

/** Control, bidirectional and invisible characters, which could disguise a key. */
const UNPRINTABLE = /[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\u2060-\u206f\ufeff]/gu;

/** @type {[string, number][]} */
const UNITS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1000],
];

/** Stands for a number that could not be counted, which must not pass for zero. */
export const UNKNOWN = "Unknown";

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @type {Record<string, string>} */
export const CAUSES = {
  lease_expired: "Lease expired",
  reset: "Connection reset",
  timeout: "Upstream timeout",
  upstream_status: "Upstream status",
  reported: "Reported by worker",
  crashing: "Keeps crashing its handler",
  wrong_database: "Met another database",
  journal_missing: "The API lacks its journal",
  journal_absent: "Its journal never began",
  handler_error: "Handler raised an error",
  incomplete: "Journal unfinished",
  blocked: "Blocked on a step",
  restored: "Restored from backup",
  quarantined: "Missing from backup",
  unrecorded: "Not recorded",
};

/** @param {string} text */
export const printable = (text) =>
  text.replace(UNPRINTABLE, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`);

/** @param {number} value */
export const compact = (value) => COMPACT.format(value);

/** @param {number} value */
export const integer = (value) => value.toLocaleString("en");

/** @type {(count: number, noun: string) => string} */
export const plural = (count, noun) => `${integer(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(part: number, total: number) => string} */
export const percent = (part, total) => `${(total ? (100 * part) / total : 0).toFixed(1)}%`;

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** @param {number} ms */
export function duration(ms) {
  const [unit, size] = UNITS.find(([, size]) => ms >= size) ?? ["ms", 1];
  return `${compact(ms / size)} ${unit}`;
}

/** @param {number} ms Rounded down to its largest unit. */
export function roughly(ms) {
  const [unit, size] = UNITS.find(([, size]) => ms >= size) ?? ["ms", 1];
  return `${Math.floor(ms / size)} ${unit}`;
}

/** @param {number} ms Time since the event; negative if it is in the future. */
export function relative(ms) {
  if (Math.abs(ms) < 1000) return "now";
  const span = roughly(Math.abs(ms));
  return ms > 0 ? `${span} ago` : `in ${span}`;
}

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  const value = count / 1024 ** power;
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  return `${value.toFixed(power && value < 100 ? 1 : 0)} ${unit}`;
}

/** @type {(at: string, precision?: "s" | "ms") => string} `at` is RFC 3339 in UTC. */
export const utc = (at, precision = "ms") =>
  at.replace("T", " ").replace(precision === "s" ? /(\.\d+)?Z/ : "Z", " UTC");

/** @param {AdminRecord | AttemptView} record */
export const cause = ({ cause, upstream_status }) =>
  upstream_status ? `Upstream returned ${upstream_status}` : cause && (CAUSES[cause] ?? cause);

/** @param {unknown} error */
export function message(error) {
  const text = error instanceof Error ? error.message : String(error);
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @type {(path: string, params: Record<string, string>) => string} */
export function withQuery(path, params) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value));
  return query.size ? `${path}?${query}` : path;
}
