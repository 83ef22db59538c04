/** Warnings of the client, which also runs where Node's `process` is missing. */

/** The subjects of warnings come from data, so their number needs a limit. */
const MAX_WARNINGS = 100;
const warned = new Set<string>();

export function warnOnce(text: string, subject = text): void {
  if (warned.has(subject) || warned.size >= MAX_WARNINGS) return;
  warned.add(subject);
  console.warn(`oncegate: ${text}`);
}
