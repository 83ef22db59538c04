/** Converts a result to plain data, and refuses whatever `JSON.stringify` would silently lose. */

import { SerializationError } from "./errors.js";
import { isOpaque, tagOf } from "./payload.js";

/** How a store differs from plain JSON. */
export interface Format {
  hasBigInt?: boolean;
  /** Chooses the members of an object. `original` is that object before its `toJSON`. */
  select?: (form: object, original: unknown) => object;
}

interface Place {
  name: string;
  path: string;
  /** The value is itself a field of an instance or of its JSON form, beside data. */
  isField?: boolean;
  /** The value is below a field of an instance that starts with `_`. */
  isPrivate?: boolean;
  /** An error of an HTTP client holds the request's credentials, and only its functions show that. */
  isInError?: boolean;
}

interface Convertible {
  toJSON(name: string): unknown;
}

const IDENTIFIER = /^[A-Za-z_$][\w$]*$/;
const ITERATORS = [Symbol.iterator, Symbol.asyncIterator];

/** Says why calling this function would run nothing, if that is so. */
export function refusalOfWork(work: unknown): string | undefined {
  if (!tagOf(work).endsWith("GeneratorFunction")) return undefined;
  return "the work is a generator function, so calling it runs nothing; use an async function";
}

/** Throws `SerializationError` unless `encoded`, which stands for `result`, is data throughout. */
export function dataOf(result: unknown, encoded: unknown, format: Format = {}): unknown {
  const converter = new Converter(format);
  const data = converter.read(() => encoded, { name: "", path: "result" });
  const { failure } = converter;
  if (failure) throw new SerializationError(result, failure.cause, failure.path);
  return data ?? null;
}

class Converter {
  failure?: { path: string; cause: unknown };
  readonly #parents = new Set<object>();
  readonly #seen = new Set<object>();

  constructor(private readonly format: Format) {}

  /** Goes on after a failure, so that no rejected promise further on ends the process. */
  read(get: () => unknown, place: Place): unknown {
    try {
      return this.#dataOf(get(), place);
    } catch (cause) {
      this.failure ??= { path: place.path, cause };
      return undefined;
    }
  }

  #dataOf(original: unknown, place: Place): unknown {
    // A promise of another library may have a JSON form, which describes only its state.
    const hasForm = has(original, "toJSON") && !has(original, "then");
    const value = hasForm ? (original as Convertible).toJSON(place.name) : original;
    if (tagOf(value) === "Promise" && has(value, "then")) ignoreRejection(value);

    if (isSkipped(value, place)) return undefined;
    if (typeof value === "bigint" && this.format.hasBigInt) return value;
    const loss = lossOf(value);
    if (loss) throw new TypeError(`it is ${loss}`);
    if (typeof value !== "object" || value === null || isScalar(value)) return value;

    if (this.#parents.has(value)) throw new TypeError("it contains itself");
    // A graph with cycles can have too many paths to follow them all.
    if (this.failure && this.#seen.has(value)) return undefined;
    this.#seen.add(value);
    this.#parents.add(value);
    try {
      // The JSON form of a lazy value, such as an Effect, has the functions that it has not run.
      const isUnfinished = hasForm && isLazy(original as object);
      const inner = {
        ...place,
        isField: false,
        isPrivate: place.isPrivate && !isUnfinished,
        isInError: place.isInError || original instanceof Error || tagOf(original) === "Error",
      };
      if (Array.isArray(value)) return this.#itemsOf(value, inner);

      inner.isField = (hasForm ? !isUnfinished : isInstance(value)) && hasData(value);
      return this.#membersOf(this.format.select?.(value, original) ?? value, inner);
    } finally {
      this.#parents.delete(value);
    }
  }

  #itemsOf(list: unknown[], place: Place): unknown[] {
    return Array.from({ length: list.length }, (_, index) => {
      const path = `${place.path}[${index}]`;
      return this.read(() => list[index], { ...place, name: String(index), path });
    });
  }

  #membersOf(owner: object, place: Place): object {
    const names = Object.keys(owner);
    const hasPrivateFields = isInstance(owner) && names.some((name) => !name.startsWith("_"));
    const members: [string, unknown][] = [];
    for (const name of names) {
      const path = place.path + (IDENTIFIER.test(name) ? `.${name}` : `[${JSON.stringify(name)}]`);
      const isPrivate = place.isPrivate || (hasPrivateFields && name.startsWith("_"));
      const inner = { ...place, name, path, isPrivate };
      members.push([name, this.read(() => Reflect.get(owner, name), inner)]);
    }
    return Object.fromEntries(members);
  }
}

/** A library's object may hold its helpers, as a job of BullMQ and a result of pg do. */
function isSkipped(value: unknown, { isField, isPrivate, isInError }: Place): boolean {
  if (typeof value !== "function" || has(value, "then") || isInError) return false;
  return Boolean(isField || isPrivate);
}

/** Names the kind of a value that JSON cannot hold. */
function lossOf(value: unknown): string | undefined {
  if (["function", "symbol", "bigint"].includes(typeof value)) return `a ${typeof value}`;
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  if (typeof value !== "object" || value === null) return undefined;

  if (has(value, "then")) return "a promise or a lazy query; await it inside the work";
  if (Array.isArray(value) || isScalar(value)) return undefined;
  if (["Map", "Set"].includes(tagOf(value))) {
    const { size } = value as Set<unknown>;
    return size ? `a ${tagOf(value)}, whose content would vanish` : undefined;
  }
  if (isLazy(value)) return "an iterator, a stream or an Observable; read it inside the work";

  if (!hidesContent(value)) return undefined;
  return `an instance of ${value.constructor?.name || tagOf(value)}, whose content would vanish`;
}

function hidesContent(value: object): boolean {
  // The response of node-fetch has a few public settings.
  if (tagOf(value) === "Response" || isOpaque(value)) return true;
  const hasMessage = tagOf(value) === "Error" && Boolean((value as Error).message);
  return hasMessage && !Object.keys(value).includes("message");
}

function isLazy(value: object): boolean {
  const observable = (Symbol as { observable?: symbol }).observable ?? "@@observable";
  if (has(value, "subscribe") && (has(value, observable) || has(value, "pipe"))) return true;
  if (ArrayBuffer.isView(value) || !ITERATORS.some((method) => has(value, method))) return false;

  // The class of a collection can iterate over fields that are stored.
  const isCollection = isInstance(value) && Object.keys(value).length > 0;
  return !isCollection || has(value, "next") || has(value, "pipe");
}

/** `JSON.stringify` writes such an object as one value. */
function isScalar(value: object): boolean {
  const { isRawJSON } = JSON as { isRawJSON?: (value: object) => boolean };
  return ["Boolean", "Number", "String"].includes(tagOf(value)) || isRawJSON?.(value) === true;
}

function isInstance(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  return !Array.isArray(value) && prototype !== null && Object.getPrototypeOf(prototype) !== null;
}

/** An object that has nothing but functions only describes work. This calls no getter. */
function hasData(owner: object): boolean {
  const fields = Object.keys(owner).map((name) => Object.getOwnPropertyDescriptor(owner, name));
  return fields.some((field) => typeof field?.value !== "function");
}

/** The caller gets the promise with the error. Its own `then` could start a lazy query. */
function ignoreRejection(promise: unknown): void {
  try {
    void Promise.prototype.then.call(promise, undefined, () => undefined);
  } catch {
    // It only has the tag of a promise.
  }
}

function has(value: unknown, method: PropertyKey): boolean {
  try {
    return typeof Reflect.get(Object(value) as object, method, value) === "function";
  } catch {
    // A proxy may refuse unknown names.
    return false;
  }
}
