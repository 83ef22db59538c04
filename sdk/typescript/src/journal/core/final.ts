/** The stored form of a step's final error, and the error that every attempt gets. */

import type { FinalError } from "../../errors.js";
import { finalErrorOf, rebuild, type Stored, storedFormOf } from "../../failures.js";
import { toAscii } from "./dialect.js";
import { warn } from "./errors.js";
import type { Step } from "./step.js";
import { decode, encode, orNothing } from "./values.js";

const MAX_BYTES = 64 * 1024;
const MAX_TYPE = 256;
const MAX_MESSAGE = 4096;

export function encodeError(error: unknown, step: Step): string {
  const stored = storedFormOf(finalErrorOf(error), MAX_MESSAGE, MAX_TYPE);
  const text = orNothing(() => encode(stored));
  if (text && toAscii(text).length <= MAX_BYTES) return text;

  warn(`the final error of the step "${step.name}" has lost its data: too large, or not JSON`);
  return encode({ ...stored, data: null });
}

export function decodeError(text: string, step: Step, replayed: boolean): FinalError {
  return rebuild(decode(text) as Stored, replayed, step.finalOn);
}
