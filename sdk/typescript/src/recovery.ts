/** Releases claims that will not be used, for as long as that takes. */

import { UnavailableError } from "./errors.js";

const ENTRIES_MAX = 1024;
const BYTES_MAX = 32 << 20;
const CONCURRENCY = 16;
const RETRY_MS = 300;

interface Entry {
  key: string;
  bytes: number;
  release: () => Promise<unknown>;
  running?: Promise<void>;
  error?: UnavailableError;
}

export class Recovery {
  readonly #entries = new Set<Entry>();
  #isScheduled = false;

  /** Calls `release`, which retains `bytes`, until the cluster decides it. */
  add(key: string, bytes: number, release: () => Promise<unknown>): void {
    const entry = { key, bytes, release };
    this.#entries.add(entry);
    void this.#try(entry).then(() => {
      if (!this.#entries.has(entry)) return;
      const failed = [...this.#entries].filter((it) => it.error);
      const total = failed.reduce((sum, it) => sum + it.bytes, 0);
      // The oldest claims are the likeliest to have been granted.
      if (failed.length > ENTRIES_MAX || total > BYTES_MAX) this.#entries.delete(entry);
      this.#schedule();
    });
  }

  /** Waits until the claims of `key`, or of all keys, are released. */
  async wait(key: string | undefined, deadline: number): Promise<void> {
    const pending = (): Entry[] => [...this.#entries].filter((it) => (key ?? it.key) === it.key);
    for (let entries = pending(); entries.length; entries = pending()) {
      if (performance.now() >= deadline) {
        throw entries[0].error ?? new UnavailableError("an earlier claim is not released yet");
      }
      await until(deadline, this.#round(entries));
      if (entries.every((it) => this.#entries.has(it))) {
        await until(Math.min(deadline, performance.now() + RETRY_MS), new Promise(() => {}));
      }
    }
  }

  #round(entries: Entry[]): Promise<unknown> {
    return Promise.all(entries.slice(0, CONCURRENCY).map((entry) => this.#try(entry)));
  }

  #try(entry: Entry): Promise<void> {
    return (entry.running ??= entry.release().then(
      () => void this.#entries.delete(entry),
      (error: unknown) => {
        entry.running = undefined;
        if (this.#entries.delete(entry) && error instanceof UnavailableError) {
          this.#entries.add(Object.assign(entry, { error }));
        }
      },
    ));
  }

  /** The pause between rounds lets a process exit that has nothing else to do. */
  #schedule(pause = RETRY_MS): void {
    if (this.#isScheduled || !this.#entries.size) return;
    this.#isScheduled = true;
    const timer = setTimeout(() => {
      const before = this.#entries.size;
      void this.#round([...this.#entries]).then(() => {
        this.#isScheduled = false;
        this.#schedule(this.#entries.size < before ? 0 : RETRY_MS);
      });
    }, pause);
    timer.unref?.();
  }
}

/** Waits for `event`, but not beyond `deadline`. */
export function until(deadline: number, event: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, deadline - performance.now());
    void event.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}
