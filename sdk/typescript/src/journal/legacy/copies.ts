/** Copies a final error of any class, with its fields, for later attempts. */

import { FinalError } from "../../errors.js";
import { classesOf, type ErrorClass, listed, type Stored } from "../../failures.js";
import { Redaction } from "../../redaction.js";
import { type Warn, warn as log } from "../core/errors.js";
import { type Copier, headOf, MAX_BYTES, rebuild, recordedNames, sizeOf } from "../core/final.js";
import type { Step, StepOptions } from "../core/step.js";
import { decode, encode, isObject, orNothing } from "../core/values.js";
import { isConstraintViolation } from "../hosts/wrapped-errors.js";
import { FieldCopier } from "./fields.js";

/** A minifier gives classes names of at most this length, and other ones in the next build. */
const MAX_MINIFIED = 3;

interface Recorded extends Stored {
  /** The positions of the error's classes among those that the step declares. */
  declared?: number[];
}

export const COPIER: Copier = { encode: encodeCopy, decode: decodeCopy, reveal };

function encodeCopy(error: unknown, step: Step, isStrict: boolean, warn: Warn): string {
  const redaction = new Redaction(error, isStrict);
  const copier = new FieldCopier(redaction);
  const text = textOf(error, step, copier);

  const flaw = flawOf(decodeCopy(text, step, false), error, step, copier.lost);
  if (flaw) {
    const remedy = "throw a FinalError with the plain data that the handler needs";
    warn("unfaithful-error", `the recorded error of the step "${step.name}" ${flaw}; ${remedy}`);
  }
  if (redaction.warning) log(redaction.warning);
  return text;
}

function reveal(error: unknown, step: Step, stored: string): Error {
  const copier = new FieldCopier(new Redaction(error, false, { isStored: false }));
  const copy = decodeCopy(textOf(error, step, copier), step, false);
  if (error instanceof FinalError || !(copy instanceof FinalError)) return copy;

  // A stand-in repeats the fields in its `data`, which a worker around the step would store.
  const { data } = decodeCopy(stored, step, false) as FinalError;
  return Object.assign(copy, { data });
}

function textOf(error: unknown, step: Step, copier: FieldCopier): string {
  const { message, ...members } = isObject(error) ? copier.copy(error) : { message: error };
  const isOwn = error instanceof FinalError;
  const head = {
    ...headOf(error, message),
    declared: [...declaredClasses(step, error, (kind) => isInstance(error, kind)).keys()],
  };

  const frame = sizeOf({ ...head, data: {}, attributes: {} });
  const { data, ...attributes } = copier.fit(members, MAX_BYTES - frame);
  const details = isOwn ? { data, attributes } : { data: { ...attributes, data } };
  return encode({ ...head, ...details });
}

function decodeCopy(text: string, rules: StepOptions, replayed: boolean): Error {
  const record = decode(text) as Recorded;
  const names = recordedNames(record);
  const isRecorded = (kind: ErrorClass, position: number): boolean =>
    record.declared && [kind.name, ...names].some((name) => String(name).length <= MAX_MINIFIED)
      ? record.declared.includes(position)
      : names.includes(kind.name);
  const copyAs = (kinds: Map<number, ErrorClass>): Error =>
    rebuild(record, [...kinds.values()], replayed);

  // The rule's test may read properties that only a listed class has.
  const listedRules = { ...rules, finalOn: listed(rules.finalOn) };
  const draft = copyAs(declaredClasses(listedRules, undefined, isRecorded));
  return copyAs(declaredClasses(rules, draft, isRecorded));
}

/** Describes how a handler could tell the copy from the error. */
function flawOf(copy: Error, error: unknown, step: Step, lost: Set<string>): string | undefined {
  const { finalOn } = step;
  const isOwn = error instanceof FinalError;
  if (!isOwn) {
    const isAccepted = typeof finalOn !== "function" || orNothing(() => finalOn(copy));
    if (!isAccepted) return "no longer passes its finalOn test";

    // The handler recognizes such an error with that function, which needs only its code.
    if (finalOn === isConstraintViolation) return undefined;

    const [kind] = classesOf(error);
    if (classesOf(copy)[0] !== kind) return `loses its class ${kind?.name ?? typeof error}`;
  }

  // A FinalError's cause is only there for the log.
  const fields = [...lost].filter((field) => !(isOwn && field === "cause"));
  return fields.length ? `loses data in ${fields.join(", ")}` : undefined;
}

/**
 * Numbers the classes that a step lists, and those that its predicate tests with `instanceof`, and
 * returns the matching ones. A new process has no other way to find the latter. They inherit the
 * hook from `Error`, only during this synchronous call.
 */
function declaredClasses(
  { finalOn, errorClasses = [] }: StepOptions,
  error: unknown,
  matches: (kind: ErrorClass, position: number) => boolean,
): Map<number, ErrorClass> {
  const found = new Map<number, ErrorClass>();
  let count = 0;
  const consider = (kind: ErrorClass): boolean => {
    const position = count++;
    if (matches(kind, position)) found.set(position, kind);
    return found.has(position);
  };
  for (const kind of [...listed(finalOn), ...errorClasses]) consider(kind);
  if (typeof finalOn !== "function" || Object.hasOwn(Error, Symbol.hasInstance)) return found;

  function hook(this: ErrorClass, value: unknown): boolean {
    return (value === error && this !== Error && consider(this)) || isInstance(value, this);
  }
  Reflect.defineProperty(Error, Symbol.hasInstance, { value: hook, configurable: true });
  orNothing(() => finalOn(error));
  Reflect.deleteProperty(Error, Symbol.hasInstance);
  return found;
}

function isInstance(value: unknown, kind: ErrorClass): boolean {
  return Function.prototype[Symbol.hasInstance].call(kind, value);
}
