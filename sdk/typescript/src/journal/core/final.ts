/** The stored form of a step's final error, and the error that every attempt gets. */

import { shared } from "../../bundles.js";
import { FinalError, isFinalClass } from "../../errors.js";
import { classesOf, type ErrorClass, type Stored, wellFormed } from "../../failures.js";
import { toAscii } from "./dialect.js";
import type { Warn } from "./errors.js";
import type { Step, StepOptions } from "./step.js";
import { decode, encode, isObject, orNothing } from "./values.js";

export const MAX_BYTES = 64 * 1024;
const MAX_MESSAGE = 4096;
/** Leaves room for the members that only a copy has, so that both forms hold the same data. */
const MAX_EXPLICIT_BYTES = MAX_BYTES - 256;
const EXPLICIT_MEMBERS = ["stack", "message", "name", "type", "data", "replayed"];

/** Stores and restores the errors of steps that have rules, and those with fields of their own. */
export interface Copier {
  encode(error: unknown, step: Step, isStrict: boolean, warn: Warn): string;
  decode(text: string, rules: StepOptions, replayed: boolean): Error;
  /** Returns a copy that keeps the listed credentials, for the attempt that threw the error. */
  reveal(error: unknown, step: Step, stored: string): Error;
}

/** The final error that a step's own work has thrown. Another attempt may record one first. */
const revealed = new WeakMap<Step, { text: string; copy: Error }>();

export function encodeError(
  copier: Copier,
  error: unknown,
  step: Step,
  isStrict: boolean,
  warn: Warn,
): string {
  const explicit = hasRules(step) ? undefined : orNothing(() => encodeExplicit(error));
  if (explicit) return explicit;

  const text = copier.encode(error, step, isStrict, warn);
  if (!isStrict) revealed.set(step, { text, copy: copier.reveal(error, step, text) });
  return text;
}

export function decodeError(copier: Copier, text: string, step: Step, replayed: boolean): Error {
  const own = revealed.get(step);
  if (own?.text === text && !replayed) return own.copy;
  if (hasRules(step)) return copier.decode(text, step, replayed);
  return rebuild(decode(text) as Stored, [], replayed);
}

function hasRules({ finalOn, errorClasses = [] }: StepOptions): boolean {
  return finalOn !== undefined || errorClasses.length > 0;
}

/** Returns nothing unless this is a `FinalError` that has only a type, a message and data. */
function encodeExplicit(error: unknown): string | undefined {
  if (!(error instanceof FinalError) || !hasOnlyExplicitMembers(error)) return undefined;

  const { name, type, replayed, message } = error;
  const data = decode(encode(error.data));
  const attributes = { name, type, replayed };
  const stored = { ...headOf(error, message), declared: [], data, attributes };
  return sizeOf(stored) <= MAX_EXPLICIT_BYTES ? encode(stored) : undefined;
}

/** A getter of a subclass is a field too. */
function hasOnlyExplicitMembers(error: FinalError): boolean {
  const subclasses = classesOf(error).filter((kind) => kind.prototype instanceof FinalError);
  const hasGetter = subclasses.some((kind) =>
    Object.values(Object.getOwnPropertyDescriptors(kind.prototype)).some(
      ({ value }) => typeof value !== "function",
    ),
  );
  const names = Object.getOwnPropertyNames(error);
  return !hasGetter && names.every((name) => EXPLICIT_MEMBERS.includes(name));
}

/** The members that say what kind of error this is. */
export function headOf(error: unknown, message: unknown): Stored {
  const classes = classesOf(error).map((kind) => kind.name);
  const type = error instanceof FinalError ? error.type : (classes[0] ?? "Error");
  return {
    type: wellFormed(String(type).slice(0, 256)),
    message: wellFormed(typeof message === "string" ? message.slice(0, MAX_MESSAGE) : ""),
    classes: shared.recordedClasses.get(error as object) ?? classes,
  };
}

export function recordedNames({ classes, type }: Stored): unknown[] {
  return Array.isArray(classes) ? classes : [type];
}

/** Builds the copy as the most specific of these classes. */
export function rebuild(record: Stored, kinds: ErrorClass[], replayed: boolean): Error {
  const { type, message, data, attributes } = record;
  const depth = (kind: ErrorClass): number => classesOf(kind.prototype).length;
  const candidates = attributes ? [...kinds, FinalError] : kinds;
  const [kind = FinalError] = candidates.sort((a, b) => depth(b) - depth(a));

  const isOwn = isFinalClass(kind);
  const error = isOwn ? new FinalError(message, { type, data }) : new Error(message);
  // The constructor's parameters are unknown, so it is not called.
  Object.setPrototypeOf(error, kind.prototype as object);
  if (isOwn) shared.recordedClasses.set(error, recordedNames(record));

  const stored = attributes ?? data;
  const members = { ...(isObject(stored) && stored), ...(isOwn && { replayed }) };
  return Object.defineProperties(error, Object.getOwnPropertyDescriptors(members));
}

export function sizeOf(value: unknown): number {
  return toAscii(encode(value)).length;
}
