import { isInstanceOfCopy, register, shared, warnIfMinified } from "./bundles.js";

/** The server's error document. */
export interface Problem {
  code: string;
  status?: number;
  detail?: string;
  retryable?: boolean;
  [member: string]: unknown;
}

export const RETRYABLE = shared.retryable;

/** The properties from which Express's default error handler builds its response. */
export const UNSENT_RESPONSE = {
  status: 503,
  statusCode: 503,
  headers: { "retry-after": "1", "idempotency-outcome": RETRYABLE },
};

/** Throw this from the work if it had no effect. The key is released and can run again. */
export class NothingSent extends Error {
  static {
    register(this, "NothingSent");
  }

  override name = "NothingSent";

  constructor(message?: string, options?: { cause?: unknown }) {
    super(message, options);
    for (const [name, value] of Object.entries(UNSENT_RESPONSE)) {
      Object.defineProperty(this, name, { value, writable: true, configurable: true });
    }
  }

  /** @internal */
  static [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || isInstanceOfCopy(value, this);
  }
}

/**
 * Throw this from the work for a failure that is its outcome, such as a declined card. It is
 * stored, and thrown again on every replay.
 */
export class FinalError extends Error {
  static {
    register(this, "FinalError");
  }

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
   * A subclass cannot be found by its name, so a stored error regains its subclass when the
   * application tests for it.
   * @internal
   */
  static [Symbol.hasInstance](value: unknown): boolean {
    const isInstance = (): boolean => Function.prototype[Symbol.hasInstance].call(this, value);
    if (isInstanceOfCopy(value, this)) return true;

    const recorded = shared.recordedClasses.get(value as object);
    if (recorded) warnIfMinified([this]);
    if (recorded?.includes(this.name) && !isInstance()) {
      Object.setPrototypeOf(value, this.prototype);
    }
    return isInstance();
  }
}

/** An error that has left `run` says nothing about the work of an enclosing `run` or request. */
export function consume(error: unknown): void {
  if (error instanceof NothingSent || error instanceof FinalError) shared.consumed.add(error);
  if (!(error instanceof NothingSent)) return;

  // Express would free the key from these properties.
  for (const [name, value] of Object.entries(UNSENT_RESPONSE)) {
    const isOurs = name === "headers" || Reflect.get(error, name) === value;
    if (isOurs) Reflect.deleteProperty(error, name);
  }
}

export function isConsumed(error: unknown): boolean {
  return shared.consumed.has(error as object);
}

/** The work has returned a `result` that JSON cannot hold, so its outcome is unknown. */
export class SerializationError extends TypeError {
  static {
    register(this, "SerializationError");
  }

  override name = "SerializationError";
  declare readonly result: unknown;

  /** `path` names the member, as in `result.items[2].charge`. */
  constructor(result: unknown, cause: unknown, path = "result") {
    const reason = cause instanceof Error ? cause.message : String(cause);
    super(`the work has returned, but ${path} cannot be stored: ${reason}`, { cause });
    // A log of the error must not show the result.
    Object.defineProperty(this, "result", { value: result });
  }

  /** @internal */
  static [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || isInstanceOfCopy(value, this);
  }
}

/** Base class of client errors. Thrown itself for invalid requests and credentials. */
export class OncegateError extends Error {
  static {
    register(this, "OncegateError");
  }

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

  /** @internal */
  static [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || isInstanceOfCopy(value, this);
  }
}

/** Another worker holds the key. Retry after `retryAfterMs`. */
export class InProgressError extends OncegateError {
  static {
    register(this, "InProgressError");
  }
}

/** The key was already used with a different payload or operation. */
export class KeyReusedError extends OncegateError {
  static {
    register(this, "KeyReusedError");
  }
}

/** An earlier attempt may have run. The key is blocked until it is resolved. */
export class IndeterminateError extends OncegateError {
  static {
    register(this, "IndeterminateError");
  }
}

/** The work already ran, but its result was too large to store or cannot be decoded. */
export class NotReplayableError extends OncegateError {
  static {
    register(this, "NotReplayableError");
  }
}

/** The key could not be claimed in time, or the client is closed. The work was not called. */
export class UnavailableError extends OncegateError {
  static {
    register(this, "UnavailableError");
  }
}

/** The grant is no longer valid. Another attempt or an operator may have taken the key. */
export class LeaseLostError extends OncegateError {
  static {
    register(this, "LeaseLostError");
  }
}

/** The work ran, but storing its `result`, which may be a final error, was not confirmed. */
export class NotRecordedError extends OncegateError {
  static {
    register(this, "NotRecordedError");
  }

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
