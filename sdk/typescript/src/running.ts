/** The jobs and requests for which `close` waits. */

import type { AsyncLocalStorage } from "node:async_hooks";

interface Execution {
  ended?: Promise<unknown>;
  hasEnded?: boolean;
  /** Its work has called `close`, so other work that does the same must not wait for it. */
  hasClosed?: boolean;
}

/** The client also runs where Node's modules are missing, so it cannot import one. */
function newStorage(): AsyncLocalStorage<Execution[]> | undefined {
  const { process: host } = globalThis as { process?: Partial<NodeJS.Process> };
  const hooks = host?.getBuiltinModule?.("node:async_hooks");
  return hooks && new hooks.AsyncLocalStorage();
}

/** The executions in whose work the current code runs. */
const enclosing = newStorage();

/** The number of executions of all clients, which share that storage. */
let activeCount = 0;

/** Before Node.js 24, a storage slows every promise of the process until it is disabled. */
function disableStorage(): void {
  try {
    enclosing?.disable();
  } catch {
    // Some other runtimes implement only a part of the class.
  }
}

function liveEnclosing(): Execution[] {
  return (enclosing?.getStore() ?? []).filter(({ hasEnded }) => !hasEnded);
}

export class Running {
  readonly #executions = new Set<Execution>();
  isClosed = false;

  /** Whether the caller is running work. Without a storage, any caller may be. */
  get isNested(): boolean {
    return enclosing ? liveEnclosing().length > 0 : activeCount > 0;
  }

  /** Whether the caller must start no execution. Running work may need one in order to finish. */
  get refuses(): boolean {
    return this.isClosed && !this.isNested;
  }

  /** A server's own shutdown does not wait for a request whose client has left, so `close` must. */
  track<T>(start: () => Promise<T>): Promise<T> {
    const execution: Execution = {};
    const outer = liveEnclosing();
    this.#executions.add(execution);
    activeCount++;

    const ended = enclosing ? enclosing.run([...outer, execution], start) : start();
    execution.ended = ended;
    return ended.finally(() => {
      execution.hasEnded = true;
      this.#executions.delete(execution);
      if (--activeCount === 0) disableStorage();
    });
  }

  /** Waits for the other executions, including those that they start meanwhile. */
  async othersEnded(): Promise<void> {
    for (let ends = this.#others(); ends.length; ends = this.#others()) {
      await Promise.allSettled(ends);
    }
  }

  /** Returns the ends that the caller can wait for, which excludes that of its own work. */
  #others(): Promise<unknown>[] {
    const own = this.#own();
    for (const execution of own) execution.hasClosed = true;
    const others = [...this.#executions].filter(({ hasClosed }) => !(own.length && hasClosed));
    return others.map(({ ended }) => Promise.resolve(ended));
  }

  #own(): Execution[] {
    return (enclosing?.getStore() ?? []).filter((execution) => this.#executions.has(execution));
  }
}
