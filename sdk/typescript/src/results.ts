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
  /** The value is in an instance or a JSON form, whose functions are no part of the result. */
  skipsFunctions: boolean;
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
  const data = converter.read(() => encoded, { name: "", path: "result", skipsFunctions: false });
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

    if (place.skipsFunctions && isFunction(value) && !has(value, "then")) return undefined;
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
      const isOfClass = hasForm ? !isLazy(original as object) : isInstance(value);
      const skipsFunctions = place.skipsFunctions || (isOfClass && hasData(value));
      const inner = { ...place, skipsFunctions };
      if (Array.isArray(value)) return this.#itemsOf(value, inner);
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
    const members: [string, unknown][] = [];
    for (const name of Object.keys(owner)) {
      const path = place.path + (IDENTIFIER.test(name) ? `.${name}` : `[${JSON.stringify(name)}]`);
      members.push([name, this.read(() => Reflect.get(owner, name), { ...place, name, path })]);
    }
    return Object.fromEntries(members);
  }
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
  return Object.keys(owner).some((name) => {
    const member: unknown = Object.getOwnPropertyDescriptor(owner, name)?.value;
    const items: unknown[] = Array.isArray(member) && member.length ? member : [member];
    return !items.every(isFunction);
  });
}

function isFunction(value: unknown): boolean {
  return typeof value === "function";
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
