/** The server's error document. */
export interface Problem {
  code: string;
  status?: number;
  detail?: string;
  retryable?: boolean;
  [member: string]: unknown;
}

/** The middleware recognizes the response for `NothingSent` by this header value's identity. */
export const RETRYABLE: readonly string[] = ["retryable"];

/** The properties from which Express's default error handler builds its response. */
export const UNSENT_RESPONSE = {
  status: 503,
  statusCode: 503,
  headers: { "retry-after": "1", "idempotency-outcome": RETRYABLE },
};

/** Throw this from the work if it had no effect. The key is released and can run again. */
export class NothingSent extends Error {
  override name = "NothingSent";

  constructor(message?: string, options?: { cause?: unknown }) {
    super(message, options);
    for (const [name, value] of Object.entries(UNSENT_RESPONSE)) {
      Object.defineProperty(this, name, { value, writable: true, configurable: true });
    }
  }
}

/**
 * Throw this from the work for a failure that is its outcome, such as a declined card. It is
 * stored, and thrown again on every replay.
 */
export class FinalError extends Error {
  override name = "FinalError";
  /** Names the error for clients in every language. It defaults to the name of the class. */
  readonly type: string;
  /** Details that have a JSON form, or null. */
  readonly data: unknown;
  /** Whether an earlier call ran the work. */
  readonly replayed: boolean = false;

  constructor(message?: string, options: { type?: string; data?: unknown; cause?: unknown } = {}) {
    super(message, options);
    this.type = options.type ?? new.target.name;
    this.data = options.data ?? null;
  }

  /**
   * A journal cannot find a subclass by its name, so a recorded error regains its subclass when the
   * handler tests for it.
   * @internal
   */
  static [Symbol.hasInstance](value: unknown): boolean {
    const isInstance = (): boolean => Function.prototype[Symbol.hasInstance].call(this, value);
    if (recordedClasses.get(value as object)?.includes(this.name) && !isInstance()) {
      Object.setPrototypeOf(value, this.prototype);
    }
    return isInstance();
  }
}

/** The names of the classes that a `FinalError` had before a journal recorded it. */
export const recordedClasses = new WeakMap<object, unknown[]>();

const consumed = new WeakSet<object>();

/** An error that has left `run` says nothing about the work of an enclosing `run` or request. */
export function consume(error: unknown): void {
  if (error instanceof NothingSent || error instanceof FinalError) consumed.add(error);
  if (!(error instanceof NothingSent)) return;
  for (const [name, value] of Object.entries(UNSENT_RESPONSE)) {
    if (Reflect.get(error, name) === value) Reflect.deleteProperty(error, name);
  }
}

export function isConsumed(error: unknown): boolean {
  return consumed.has(error as object);
}

/** The work ran and its key is completed, but its `result` could not be converted. */
export class SerializationError extends TypeError {
  readonly result: unknown;

  constructor(result: unknown, cause: unknown) {
    super(`the work ran and is completed, but its result is unusable: ${String(cause)}`, { cause });
    this.result = result;
  }
}

/** Base class of client errors. Thrown itself for invalid requests and credentials. */
export class OncegateError extends Error {
  readonly problem?: Problem;
  readonly code?: string;
  /** How long the server asked to wait. */
  readonly retryAfterMs?: number;

  constructor(
    message: string,
    options: { problem?: Problem; retryAfterMs?: number; cause?: unknown } = {},
  ) {
    super(message, options);
    this.name = new.target.name;
    this.problem = options.problem;
    this.code = options.problem?.code;
    this.retryAfterMs = options.retryAfterMs;
  }
}

/** Another worker holds the key. Retry after `retryAfterMs`. */
export class InProgressError extends OncegateError {}

/** The key was already used with a different payload or operation. */
export class KeyReusedError extends OncegateError {}

/** An earlier attempt may have run. The key is blocked until it is resolved. */
export class IndeterminateError extends OncegateError {}

/** The work already ran, but its result was too large to store or is not JSON. */
export class NotReplayableError extends OncegateError {}

/** The key could not be claimed before the deadline. The work was not called. */
export class UnavailableError extends OncegateError {}

/** The grant is no longer valid. Another attempt or an operator may have taken the key. */
export class LeaseLostError extends OncegateError {}

/** The work ran, but storing its `result`, which may be a final error, was not confirmed. */
export class NotRecordedError extends OncegateError {
  readonly result: unknown;

  constructor(result: unknown, cause: Error) {
    super(`the work ran, but may not be recorded: ${cause.message}`, { cause });
    this.result = result;
  }
}

const BY_CODE = new Map([
  ["key-in-progress", InProgressError],
  ["key-reused", KeyReusedError],
  ["operation-mismatch", KeyReusedError],
  ["outcome-indeterminate", IndeterminateError],
  ["response-not-replayable", NotReplayableError],
  ["replay-redirect", NotReplayableError],
  ["stale-fence", LeaseLostError],
]);

export function fromProblem(problem: Problem, retryAfterSeconds?: number): OncegateError {
  const Kind = BY_CODE.get(problem.code) ?? (problem.retryable ? UnavailableError : OncegateError);
  const retryAfterMs = retryAfterSeconds && retryAfterSeconds * 1000;
  return new Kind(`${problem.code}: ${problem.detail}`, { problem, retryAfterMs });
}
