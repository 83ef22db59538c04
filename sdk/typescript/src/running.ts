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

export class Running {
  readonly #executions = new Set<Execution>();

  track<T>(start: () => Promise<T>): Promise<T> {
    const execution: Execution = {};
    const outer = (enclosing?.getStore() ?? []).filter(({ hasEnded }) => !hasEnded);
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

  /** Returns the ends that the caller can wait for, which excludes that of its own work. */
  others(): Promise<unknown>[] {
    const own = this.#own();
    for (const execution of own) execution.hasClosed = true;
    const others = [...this.#executions].filter(({ hasClosed }) => !(own.length && hasClosed));
    return others.map(({ ended }) => Promise.resolve(ended));
  }

  #own(): Execution[] {
    return (enclosing?.getStore() ?? []).filter((execution) => this.#executions.has(execution));
  }
}
