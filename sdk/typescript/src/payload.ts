/** Encodes a claim so that different payloads stay different. */

/** Built-in types that `JSON.stringify` represents faithfully. */
const FAITHFUL = /^(Array|Boolean|Number|String|(Big)?(Uint|Int|Float)\d+(Clamped)?Array)$/;

/** Like `JSON.stringify`, which turns collections and objects with private state into `{}`. */
export function stringify(value: unknown): string {
  return JSON.stringify(value, (_, member: unknown) => describe(member));
}

function describe(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  const tag = tagOf(value);
  if (tag === "Map" || tag === "Set") {
    return { [`$${tag}`]: sorted(value as Iterable<unknown>, canonical) };
  }
  if (tag === "URLSearchParams" || tag === "Headers" || tag === "FormData") {
    // The values of a repeated name keep their order.
    return { [`$${tag}`]: sorted(value as Iterable<[string, unknown]>, ([name]) => name) };
  }
  if (isOpaque(value)) {
    const type = value.constructor?.name || tag;
    throw new TypeError(`a payload cannot contain ${type}; convert it, or give it a toJSON method`);
  }
  return value;
}

/** Whether the object has content, of which its JSON form shows nothing. */
export function isOpaque(value: object): boolean {
  if (Object.keys(value).length) return false;
  const tag = tagOf(value);
  return tag === "Object" ? hasGetter(value) : !FAITHFUL.test(tag);
}

/** Unlike `instanceof`, the tag also identifies objects of another realm. */
export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}

function sorted<T>(items: Iterable<T>, by: (item: T) => string): T[] {
  const keyed = Array.from(items, (item) => ({ item, key: by(item) }));
  return keyed.sort((a, b) => Number(a.key > b.key) - Number(a.key < b.key)).map((it) => it.item);
}

/** The text of a value, whatever the order of its objects' members. */
export function canonical(value: unknown): string {
  return JSON.stringify(JSON.parse(stringify([value])), (_, member: unknown) =>
    typeof member === "object" && member !== null && !Array.isArray(member)
      ? Object.fromEntries(sorted(Object.entries(member), ([name]) => name))
      : member,
  );
}

/** Whether the value's class exposes state through a getter. */
function hasGetter(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  // The root prototype has the getter `__proto__`.
  if (!prototype || !Object.getPrototypeOf(prototype)) return false;
  const members = Object.values(Object.getOwnPropertyDescriptors(prototype));
  return members.some((member) => "get" in member) || hasGetter(prototype);
}
