/** What an exception from the work means for its key, and how a final one is stored. */

import { identityOf } from "./bundles.js";
import { FinalError, isConsumed, isFinalClass, NothingSent } from "./errors.js";
import { jsonForm, toBase64 } from "./json.js";
import { Redaction } from "./redaction.js";
import { warnOnce } from "./warnings.js";

export type ErrorClass = abstract new (...args: never[]) => Error;

/** Error classes with their subclasses, or a test, for example of an error's `code`. */
export type ErrorRule = readonly ErrorClass[] | ((error: unknown) => boolean);

export interface Policy {
  /** Errors that prove that the work had no effect, like `NothingSent`. */
  releaseOn?: ErrorRule;
  /** Errors to store and throw again on every replay, like `FinalError`. */
  finalOn?: ErrorRule;
}

export interface Stored {
  type: string;
  message: string;
  data?: unknown;
  /** The names of the error's class and its ancestors. */
  classes?: unknown;
  /** The other properties of a `FinalError`. */
  attributes?: unknown;
}

/** The body is a JSON text sequence, so that older clients do not mistake it for a result. */
export const MARKER = "\x1e";
const HEADERS = [["content-type", "application/vnd.oncegate.error+json-seq"]];
const SHORT_MESSAGE = 256;

export function checkPolicy({ releaseOn, finalOn }: Policy): void {
  for (const rule of [releaseOn ?? [], finalOn ?? []]) {
    // An error class is a function too, but calling it would match every error.
    const isTest = typeof rule === "function" && !("message" in Object(rule.prototype));
    if (!isTest && !(Array.isArray(rule) && rule.every((it) => typeof it === "function"))) {
      throw new TypeError("releaseOn and finalOn take an array of error classes, or a function");
    }
  }
  if (listed(releaseOn).some((it) => listed(finalOn).includes(it))) {
    throw new TypeError("an error class cannot be in both releaseOn and finalOn");
  }
}

const refusals = new WeakSet<object>();

/** The error for deferred work. No rule may take it for its own, even that of an enclosing run. */
export function refusalError(message: string, options: ErrorOptions): TypeError {
  const error = new TypeError(message, options);
  refusals.add(error);
  return error;
}

/** The most specific class that has a rule decides. Tests come last. */
export function classify(error: unknown, policy: Policy): "release" | "final" | "unknown" {
  if (refusals.has(error as object)) return "unknown";

  const isOwn = !isConsumed(error);
  const released = [...listed(policy.releaseOn), ...(isOwn ? [NothingSent] : [])].map(identityOf);
  const final = [...listed(policy.finalOn), ...(isOwn ? [FinalError] : [])].map(identityOf);
  for (const kind of classesOf(error).map(identityOf)) {
    if (released.includes(kind)) return "release";
    if (final.includes(kind)) return "final";
  }
  try {
    // A promise from an async test is not a match.
    const passes = (rule?: ErrorRule): boolean =>
      typeof rule === "function" && rule(error) === true;
    return passes(policy.finalOn) ? "final" : passes(policy.releaseOn) ? "release" : "unknown";
  } catch {
    return "unknown";
  }
}

/** The completions for a final error, from the most to the least detailed. */
export function responses(error: unknown, isStrict: boolean): object[] {
  const classes = classesOf(error).map((it) => it.name);
  const isObject = typeof error === "object" && error !== null;
  const text: unknown = isObject ? (error as Error).message : error;
  const message = wellFormed(typeof text === "string" ? text : "");
  const own = Object.entries(isObject ? error : {}).filter(([, it]) => isPlain(it));
  const type = error instanceof FinalError ? String(error.type) : (classes[0] ?? "Error");

  const redaction = new Redaction(error, isStrict);
  const details =
    error instanceof FinalError
      ? { data: orNull(error.data), attributes: redaction.copy(error, own.filter(isAttribute)) }
      : { data: redaction.copy(Object(error) as object, own) };
  if (redaction.warning) warnOnce(redaction.warning);

  const short = { message: [...message].slice(0, SHORT_MESSAGE).join(""), data: null };
  return [{ message, ...details }, short].map((rest) => {
    const body_base64 = toBase64(`${MARKER}${JSON.stringify({ type, ...rest, classes })}\n`);
    return { response: { status: 200, headers: HEADERS, body_base64 } };
  });
}

/** The stored error, as its own class if the policy lists that, else as a `FinalError`. */
export function rebuild(body: string, { finalOn }: Policy): Error {
  const { type, message, data, classes, attributes } = JSON.parse(body.slice(1)) as Stored;
  if (typeof type !== "string" || typeof message !== "string") {
    throw new TypeError("not a stored error");
  }
  const generic = Object.assign(new FinalError(message, { type, data }), { replayed: true });
  const names: unknown[] = Array.isArray(classes) ? classes : [type];
  const [kind] = names.flatMap((name) => listed(finalOn).filter((it) => it.name === name));
  if (!kind) return generic;
  const isFinal = isFinalClass(kind);
  const error = isFinal ? generic : new Error(message, { cause: generic });
  // The constructor's parameters are unknown, so it is not called.
  Object.setPrototypeOf(error, kind.prototype as object);
  const members = { ...((isFinal ? attributes : data) as object) };
  return Object.defineProperties(error, Object.getOwnPropertyDescriptors(members));
}

export function listed(rule?: ErrorRule): readonly ErrorClass[] {
  return typeof rule === "function" ? [] : (rule ?? []);
}

export function classesOf(value: unknown): ErrorClass[] {
  const prototype = typeof value === "object" && value && (Object.getPrototypeOf(value) as object);
  if (!prototype || !Object.getPrototypeOf(prototype)) return [];
  return [prototype.constructor as ErrorClass, ...classesOf(prototype)];
}

function isAttribute([name]: [string, unknown]): boolean {
  return !["type", "data", "replayed"].includes(name);
}

/** Excludes the live objects of HTTP clients, whose request settings contain credentials. */
function isPlain(value: unknown, parents: unknown[] = []): boolean {
  if (typeof value !== "object" || value === null) {
    return !["function", "symbol", "bigint"].includes(typeof value);
  }
  const isData = Array.isArray(value) || value instanceof Date || !classesOf(value).length;
  const isShallow = parents.length < 16 && !parents.includes(value);
  const path = [...parents, value];
  return isData && isShallow && Object.values(value).every((it) => isPlain(it, path));
}

function orNull(value: unknown): unknown {
  try {
    return jsonForm(value);
  } catch {
    return null;
  }
}

/** Other languages cannot decode a lone surrogate. */
export function wellFormed(text: string): string {
  return text.replace(/\p{Surrogate}/gu, "\ufffd");
}
