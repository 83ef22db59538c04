/** Converts keys to the printable ASCII that the cluster accepts, as every client does. */

/** Text or an integer. `42` and `"42"` are the same key. */
export type Key = string | number | bigint;

const PREFIX = "oncegate-key:";
const DIGEST_FORM = /^oncegate-key:[\w-]{43}$/;

/** Returns the text under which the cluster stores `key`, for looking up its record. */
export async function encodeKey(key: Key): Promise<string> {
  if (typeof key === "bigint" || Number.isSafeInteger(key)) return String(key);
  if (typeof key !== "string" || /\p{Surrogate}/u.test(key)) {
    throw new TypeError("a key must be valid Unicode text, a safe integer or a bigint");
  }
  if (!/[^ -~]/.test(key) && !DIGEST_FORM.test(key)) return key;
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(key));
  const base64 = btoa(String.fromCharCode(...new Uint8Array(digest)));
  return PREFIX + base64.replaceAll("+", "-").replaceAll("/", "_").replace("=", "");
}

/** What to send for `key`. The second applies if the cluster finds the first malformed. */
export async function spellings(key: Key): Promise<Key[]> {
  // The cluster takes a natural key from the payload, or rejects the claim.
  if (key === undefined || key === null) return [key];
  const encoded = await encodeKey(key);
  // A natural key is a JSON array, which may hold any text.
  return key !== encoded && /^[ \t\r\n]*\[/.test(String(key)) ? [key, encoded] : [encoded];
}
