/**
 * The stored form of results. It is JSON, in which a `bigint` is a number with the exponent `E0`.
 * `JSON.stringify` never writes that, so no other value can be mistaken for one.
 */

import { randomUUID } from "node:crypto";
import { types } from "node:util";

import { classesOf } from "../../failures.js";
import { dataOf } from "../../results.js";
import type { Host } from "./host.js";

/** Marks a `bigint` while it passes through the JSON functions as a string. It is never stored. */
const TAG = randomUUID();
const TAGGED = new RegExp(`"${TAG}(-?\\d+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Throws if the value has no JSON form. */
export function encode(value: unknown, convert = (form: unknown): unknown => form): string {
  const text = JSON.stringify(value ?? null, (_, form: unknown) =>
    typeof form === "bigint" ? `${TAG}${form}` : convert(form),
  ) as string | undefined;
  if (text === undefined) throw new TypeError("it has no JSON form");
  return text.replace(TAGGED, "$1E0");
}

export function decode(text: string): unknown {
  if (!/\dE0/.test(text)) return JSON.parse(text);
  const tagged = text.replace(STRING_OR_NUMBER, (it) => it.replace(/^(-?\d+)E0$/, `"${TAG}$1"`));
  return JSON.parse(tagged, (_, it: unknown) =>
    typeof it === "string" && it.startsWith(TAG) ? BigInt(it.slice(TAG.length)) : it,
  );
}

/** The text of a value, whatever the order of its objects' members. It throws if data is lost. */
export function encodeSorted(value: unknown): string {
  const text = encode(value, (form) => {
    if (isLossy(form)) throw new TypeError(`it contains a value (${typeOf(form)}) that JSON lacks`);
    return form;
  });
  return encode(decode(text), (form) => {
    if (!isObject(form) || Array.isArray(form)) return form;
    return Object.fromEntries(Object.entries(form).sort(([a], [b]) => (a < b ? -1 : 1)));
  });
}

/** Throws `SerializationError` if JSON cannot hold the result. */
export function encodeResult(host: Host, result: unknown): string {
  const select = (form: object, original: unknown): object => host.withoutRequests(form, original);
  return encode(dataOf(result, result, { hasBigInt: true, select }));
}

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

export function orNothing<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

function typeOf(value: unknown): string {
  return classesOf(value)[0]?.name ?? String(value);
}

function isLossy(form: unknown): boolean {
  if (typeof form === "number") return !Number.isFinite(form);
  if (!isObject(form) || Array.isArray(form) || types.isBoxedPrimitive(form)) return false;
  if (!classesOf(form).length) return false;
  return types.isNativeError(form) || Symbol.toStringTag in form || !Object.keys(form).length;
}

/** A getter may throw. */
export function memberOf(owner: unknown, name: string): unknown {
  return isObject(owner) ? orNothing((): unknown => Reflect.get(owner, name)) : undefined;
}
