/**
 * Keeps the meaning of errors in bundles, which can hold several copies of this package and rename
 * its classes.
 */

import { warnOnce } from "./warnings.js";

interface Class {
  name: string;
  prototype: unknown;
}

/** Copies of other releases read this too, so no member may change its meaning. */
interface Shared {
  /** The names of this package's error classes, by their prototypes. */
  names: WeakMap<object, string>;
  /** The errors that have left a `run` or a step. */
  consumed: WeakSet<object>;
  /** The names of the classes that a `FinalError` had before it was stored. */
  recordedClasses: WeakMap<object, unknown[]>;
  /** The middleware recognizes the response for `NothingSent` by this header value's identity. */
  retryable: readonly string[];
}

const SHARED = Symbol.for("oncegate.errors");

export const shared = (Reflect.get(globalThis, SHARED) as Shared | undefined) ?? share();

function share(): Shared {
  const first: Shared = {
    names: new WeakMap(),
    consumed: new WeakSet(),
    recordedClasses: new WeakMap(),
    retryable: ["retryable"],
  };
  Reflect.set(globalThis, SHARED, first);
  return first;
}

/** Makes a class of this package known to the other copies, under a name that no build changes. */
export function register(kind: Class, name: string): void {
  Object.defineProperty(kind, "name", { value: name });
  shared.names.set(kind.prototype as object, name);
}

/** Is equal for the copies of one of this package's classes. Any other class equals only itself. */
export function identityOf(kind: Class | undefined): unknown {
  return shared.names.get(kind?.prototype as object) ?? kind;
}

/** Whether `kind` is one of this package's classes, and `value` belongs to a copy of it. */
export function isInstanceOfCopy(value: unknown, kind: Class): boolean {
  const name = shared.names.get(kind.prototype as object);
  if (name === undefined || typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value) as object;
  return shared.names.get(prototype) === name || isInstanceOfCopy(prototype, kind);
}

/** A stored error has its class's name, and a minifier deals its names anew in each build. */
export function warnIfMinified(kinds: readonly Class[]): void {
  const isMinified = (name: string): boolean => name.length <= 3 && !/^[A-Z][a-z]{2}$/.test(name);
  const name = kinds.map((kind) => String(kind.name)).find(isMinified);
  if (name === undefined) return;
  warnOnce(
    `the name of the error class "${name}" looks minified, so the next build may replay its ` +
      'errors as another class; give each class a stable name, as in `static name = "Declined"`',
    "minified",
  );
}
