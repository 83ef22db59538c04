/** Which errors of a step are final, and their stored form. */

import { FinalError, NothingSent, recordedClasses } from "../errors.js";
import {
  checkPolicy,
  classesOf,
  classify,
  type ErrorClass,
  type ErrorRule,
  listed,
  type Stored,
  wellFormed,
} from "../failures.js";
import { toAscii } from "./dialect.js";
import { JournalError, warn } from "./errors.js";
import { decode, encode, isObject, REQUEST } from "./values.js";

export interface StepOptions {
  /**
   * The errors that prove that the step had no effect, besides `FinalError`. Such an error is
   * recorded and thrown in every attempt, and the handler may catch it and run further steps.
   */
  finalOn?: ErrorRule;
  /**
   * Classes that final errors keep, besides those that `finalOn` lists or tests. Any other one
   * becomes a `FinalError` with the same properties, also in the first attempt.
   */
  errorClasses?: readonly ErrorClass[];
}

const MAX_BYTES = 64 * 1024;
const MAX_MESSAGE = 4096;
const MAX_DEPTH = 10;
const UNRECORDED = /headers?$|(api|secret)[-_]?key|^(authorization|password|stack)$/i;

export function checkRules({ finalOn, errorClasses = [] }: StepOptions): void {
  checkPolicy({ finalOn });
  if (!Array.isArray(errorClasses) || errorClasses.some((it) => typeof it !== "function")) {
    throw new TypeError("errorClasses takes an array of error classes");
  }
}

export function isFinal(error: unknown, { finalOn }: StepOptions): boolean {
  const names = [...classesOf(error), Object(error) as Error].map((it) => it.name);
  const isCancelled = names.some((it) => /^(Abort|Canceled|Timeout)Error$/.test(it));
  if (isCancelled || error instanceof NothingSent || error instanceof JournalError) return false;
  return classify(error, { finalOn }) === "final";
}

export function encodeError(error: unknown, step: string, rules: StepOptions): string {
  const classes = classesOf(error).map((it) => it.name);
  const { message, ...members } = isObject(error) ? membersOf(error, []) : { message: error };
  const isOwn = error instanceof FinalError;
  if (isOwn) members.data = orNothing(() => decode(encode(error.data))) ?? null;
  const head = {
    type: wellFormed(String(isOwn ? error.type : (classes[0] ?? "Error")).slice(0, 256)),
    message: wellFormed(typeof message === "string" ? message.slice(0, MAX_MESSAGE) : ""),
    classes: recordedClasses.get(error as object) ?? classes,
  };
  const frame = sizeOf({ ...head, data: {}, attributes: {} });
  const { data, ...attributes } = fit(members, MAX_BYTES - frame);
  const details = isOwn ? { data, attributes } : { data: { ...attributes, data } };
  const text = encode({ ...head, ...details });
  const rebuilt = decodeError(text, rules, false);
  const { finalOn } = rules;
  if (!isOwn && typeof finalOn === "function" && !orNothing(() => finalOn(rebuilt))) {
    warn(
      `the recorded error of the step "${step}" no longer passes its finalOn test; add ` +
        `${head.type} to errorClasses, or throw a FinalError with the data that the handler needs`,
    );
  }
  return text;
}

export function decodeError(text: string, rules: StepOptions, replayed: boolean): Error {
  const { finalOn, errorClasses = [] } = rules;
  const known = [...listed(finalOn), ...errorClasses];
  if (typeof finalOn === "function") {
    const draft = rebuild(text, known, replayed);
    known.push(...testedClasses(finalOn, draft, namesOf(decode(text) as Stored)));
  }
  return rebuild(text, known, replayed);
}

/**
 * Returns the classes with these names that a predicate tests with `instanceof`. A new process has
 * no other way to find them. They inherit the hook from `Error`, only during this synchronous call.
 */
function testedClasses(test: (it: Error) => boolean, error: Error, names: unknown[]): ErrorClass[] {
  const found: ErrorClass[] = [];
  if (Object.hasOwn(Error, Symbol.hasInstance)) return found;
  function hook(this: ErrorClass, value: unknown): boolean {
    if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
    const isRecorded = value === error && names.includes(this.name);
    if (isRecorded) found.push(this);
    return isRecorded;
  }
  Reflect.defineProperty(Error, Symbol.hasInstance, { value: hook, configurable: true });
  orNothing(() => test(error));
  Reflect.deleteProperty(Error, Symbol.hasInstance);
  return found;
}

function namesOf({ classes, type }: Stored): unknown[] {
  return Array.isArray(classes) ? classes : [type];
}

function rebuild(text: string, known: ErrorClass[], replayed: boolean): Error {
  const record = decode(text) as Stored;
  const { type, message, data, attributes } = record;
  const names = namesOf(record);
  const candidates = attributes ? [...known, FinalError] : known;
  const [kind = FinalError] = names.flatMap((name) => candidates.filter((it) => it.name === name));
  const isOwn = kind === FinalError || kind.prototype instanceof FinalError;
  const error = isOwn ? new FinalError(message, { type, data }) : new Error(message);
  // The constructor's parameters are unknown, so it is not called.
  Object.setPrototypeOf(error, kind.prototype as object);
  if (isOwn) recordedClasses.set(error, names);
  const stored = attributes ?? data;
  const members = { ...(isObject(stored) && stored), ...(isOwn && { replayed }) };
  return Object.defineProperties(error, Object.getOwnPropertyDescriptors(members));
}

/** Includes the values of getters, which may read private fields that a rebuilt error lacks. */
function membersOf(value: object, parents: object[]): Record<string, unknown> {
  const owners = [value, ...classesOf(value).map((it) => it.prototype as object)];
  const names = new Set(owners.flatMap((it) => Object.getOwnPropertyNames(it)));
  const entries = [...names].flatMap((name) => {
    if (UNRECORDED.test(name)) return [];
    const member = orNothing((): unknown => Reflect.get(value, name));
    if (REQUEST.test(name) && (isObject(member) || /raw/i.test(name))) return [];
    const data = orNothing(() => dataOf(member, [...parents, value]));
    return data === undefined ? [] : [[name, data] as const];
  });
  return Object.fromEntries(entries);
}

/** Keeps data and nested errors. Other instances may be clients, which hold credentials. */
function dataOf(value: unknown, parents: object[]): unknown {
  if (!isObject(value)) return ["function", "symbol"].includes(typeof value) ? undefined : value;
  if (parents.includes(value) || parents.length > MAX_DEPTH) return undefined;
  if (Array.isArray(value)) return value.map((it) => dataOf(it, [...parents, value]));
  const classes = classesOf(value);
  if (!classes.length || classes.some((it) => it.name.endsWith("Error"))) {
    return membersOf(value, parents);
  }
  // Dates and decimals become text.
  const form = (value as { toJSON?(): unknown }).toJSON?.();
  return isObject(form) ? undefined : form;
}

/** Drops the largest members until the rest fit. */
function fit(members: Record<string, unknown>, bytes: number): Record<string, unknown> {
  const sized = Object.entries(members).map((entry) => ({ entry, size: sizeOf(entry) }));
  const kept = sized.sort((a, b) => a.size - b.size).filter(({ size }) => (bytes -= size) >= 0);
  return Object.fromEntries(kept.map((it) => it.entry));
}

function sizeOf(value: unknown): number {
  return toAscii(encode(value)).length;
}

export function orNothing<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
