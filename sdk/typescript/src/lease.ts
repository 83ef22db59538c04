/** A grant, its renewal and the calls that its holder can make. */

import { LeaseLostError, UnavailableError } from "./errors.js";

/** The end of a lease is not used: twice the cluster's clock skew limit, plus a short pause. */
const MARGIN_MS = 1250;

/** The right to execute one key. Its lease is renewed in the background. */
export interface Grant {
  /** Exceeds every earlier fence of this key. Have your database reject lower ones. */
  readonly fence: number;
  /** 1 for the first execution, higher after a takeover. */
  readonly attemptNo: number;
  /** Whether the lease has ended or is about to. If so, start no further side effect. */
  readonly leaseLost: boolean;
  /** Aborts with a `LeaseLostError` if the lease is lost while the work runs. */
  readonly signal: AbortSignal;
  /** The value of the `Idempotency-Journal` header, if the operation is resumed. */
  readonly journal?: string;
}

interface Time {
  monotonic: number;
  wall: number;
}

export const now = (): Time => ({ monotonic: performance.now(), wall: Date.now() });

/** A response and the time at which its request was sent. */
export interface Timed {
  body: unknown;
  sent: Time;
}

export interface Calls {
  call(path: string, body: object, deadline?: number): Promise<Timed>;
  /** Never rejects: if the timeout passes, the release continues in the background. */
  release(proof: object): Promise<void>;
}

export interface Claimed {
  state: string;
  fence: number;
  token: string;
  attempt_no: number;
  lease_expires_in_ms: number;
  lease_ms: number;
  handle?: string;
  journal?: string;
  headers?: [string, string][];
}

/** The fields that identify a grant in later calls. */
export function proofOf(name: object, { fence, token, handle }: Claimed): object {
  return handle ? { handle } : { ...name, fence, token };
}

function validUntil({ lease_expires_in_ms }: Claimed, sent: Time): Time {
  const left = lease_expires_in_ms - MARGIN_MS;
  return { monotonic: sent.monotonic + left, wall: sent.wall + left };
}

export class Lease {
  readonly grant: Grant;
  readonly claimed: Claimed;
  /** The verdict of a worker's journal, which accompanies the outcome. */
  marker?: string;
  readonly #calls: Calls;
  readonly #proof: object;
  readonly #lost = new AbortController();
  #validUntil: Time;
  #timers: ReturnType<typeof setTimeout>[] = [];
  #stopped = false;

  constructor(calls: Calls, name: object, claimed: Claimed, sent: Time) {
    this.claimed = claimed;
    this.#calls = calls;
    this.#proof = proofOf(name, claimed);
    this.#validUntil = validUntil(claimed, sent);
    const check = (): AbortSignal => this.#check();
    this.grant = {
      fence: claimed.fence,
      attemptNo: claimed.attempt_no,
      journal: claimed.journal,
      get leaseLost(): boolean {
        return check().aborted;
      },
      get signal(): AbortSignal {
        return check();
      },
    };
  }

  /** Also reads the wall clock, because the monotonic one stops while a machine is suspended. */
  mayStart(): boolean {
    return !this.grant.leaseLost && Date.now() < this.#validUntil.wall;
  }

  async complete<T>(outcome: object): Promise<T> {
    const request = { ...this.#proof, ...outcome, journal: this.marker };
    return (await this.#calls.call("/complete", request)).body as T;
  }

  /** Frees the key because the work had no effect. */
  release(): Promise<void> {
    return this.#calls.release(this.#proof);
  }

  /** If this fails, the lease expires. */
  async reportUnknown(): Promise<void> {
    const request = { ...this.#proof, journal: this.marker };
    await this.#calls.call("/unknown", request).catch(() => undefined);
  }

  /** Renews the lease until `work` settles. */
  async renewing<T>(work: () => Promise<T>): Promise<T> {
    this.#schedule();
    try {
      return await work();
    } finally {
      this.#stopped = true;
      this.#timers.forEach(clearTimeout);
    }
  }

  /** Reads the clock, because timers have not fired yet when a paused process resumes. */
  #check(): AbortSignal {
    if (performance.now() >= this.#validUntil.monotonic) this.#lose();
    return this.#lost.signal;
  }

  #lose(): void {
    this.#lost.abort(new LeaseLostError("the lease was lost while the work was running"));
  }

  #schedule(): void {
    const left = Math.max(this.#validUntil.monotonic - performance.now(), 0);
    const interval = Math.max(left / 3, 100);
    this.#timers.forEach(clearTimeout);
    this.#timers = [
      setTimeout(() => this.#lose(), left),
      setTimeout(() => void this.#renew(interval), interval),
    ];
  }

  async #renew(interval: number): Promise<void> {
    const lease = `${this.claimed.lease_ms}ms`;
    // The short deadline leaves time to try another endpoint.
    const deadline = performance.now() + Math.max(interval, 1000);
    try {
      const { body, sent } = await this.#calls.call("/renew", { ...this.#proof, lease }, deadline);
      this.#validUntil = validUntil(body as Claimed, sent);
    } catch (error) {
      if (!(error instanceof UnavailableError) && !this.#stopped) return this.#lose();
    }
    if (!this.#stopped) this.#schedule();
  }
}
