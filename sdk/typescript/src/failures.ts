/** What an exception from the work means for its key, and how a final one is stored. */

import { identityOf, shared } from "./bundles.js";
import { FinalError, isConsumed, NothingSent, SerializationError } from "./errors.js";
import { jsonForm, toBase64 } from "./json.js";

export type ErrorClass = abstract new (...args: never[]) => Error;

/** Error classes with their subclasses, or a test, for example of an error's `code`. */
export type ErrorRule = readonly ErrorClass[] | ((error: unknown) => boolean);

export interface Policy {
  /** Errors that prove that the work had no effect, like `NothingSent`. */
  releaseOn?: ErrorRule;
  /** Errors that become a `FinalError`, which keeps only the name of their class as its `type`. */
  finalOn?: ErrorRule;
}

export interface Stored {
  type: string;
  message: string;
  data?: unknown;
  /** The names of the error's subclass of `FinalError` and its ancestors. */
  classes?: unknown;
  attributes?: { name?: string };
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

/** The most specific class that has a rule decides. Tests come last. */
export function classify(error: unknown, policy: Policy): "release" | "final" | "unknown" {
  // A step's error has it as its cause.
  const { cause } = Object(error) as Error;
  if (error instanceof SerializationError || cause instanceof SerializationError) return "unknown";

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

/** An error that a rule has matched can hold secrets anywhere, so only its class's name is kept. */
export function finalErrorOf(error: unknown): FinalError {
  if (error instanceof FinalError) return error;
  const type = classesOf(error)[0]?.name || "Error";
  return new FinalError(`the work failed with ${type}`, { type });
}

/** The limits count characters. */
export function storedFormOf(error: FinalError, maxMessage = Infinity, maxType = Infinity): Stored {
  return {
    type: wellFormed(String(error.type).slice(0, maxType)),
    message: wellFormed(String(error.message).slice(0, maxMessage)),
    data: error.data,
    classes: shared.recordedClasses.get(error) ?? classesOf(error).map((kind) => kind.name),
    attributes: { name: error.name },
  };
}

/** The completions for a final error, from the most to the least detailed. */
export function responses(error: FinalError): object[] {
  const whole = { ...storedFormOf(error), data: orNull(error.data) };
  const message = [...whole.message].slice(0, SHORT_MESSAGE).join("");
  return [whole, { ...whole, message, data: null }].map((stored) => {
    const body_base64 = toBase64(`${MARKER}${JSON.stringify(stored)}\n`);
    return { response: { status: 200, headers: HEADERS, body_base64 } };
  });
}

export function rebuild(stored: Stored, replayed: boolean, rule?: ErrorRule): FinalError {
  const { type, message, data, classes, attributes } = stored;
  if (typeof type !== "string" || typeof message !== "string") {
    throw new TypeError("not a stored error");
  }
  const error = new FinalError(message, { type, data });
  shared.recordedClasses.set(error, Array.isArray(classes) ? classes : [type]);
  // This test restores a listed subclass of `FinalError`.
  for (const kind of listed(rule)) void (error instanceof kind);
  return Object.assign(error, { name: attributes?.name ?? error.name, replayed });
}

export function listed(rule?: ErrorRule): readonly ErrorClass[] {
  return typeof rule === "function" ? [] : (rule ?? []);
}

export function classesOf(value: unknown): ErrorClass[] {
  const prototype = typeof value === "object" && value && (Object.getPrototypeOf(value) as object);
  if (!prototype || !Object.getPrototypeOf(prototype)) return [];
  return [prototype.constructor as ErrorClass, ...classesOf(prototype)];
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
