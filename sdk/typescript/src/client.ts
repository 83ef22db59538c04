import { consume, UnavailableError } from "./errors.js";
import {
  checkWork,
  type JobOptions,
  type Outcome,
  runJob,
  type RunOptions,
  type SerializedRunOptions,
} from "./job.js";
import type { Jsonified } from "./json.js";
import type { Key } from "./keys.js";
import type { Grant } from "./lease.js";
import { Pacer } from "./pacer.js";
import { drain, type Protocol } from "./protocol.js";
import { Recovery } from "./recovery.js";
import { Running } from "./running.js";
import { declaredOnce } from "./scope.js";
import { BATCH_ITEMS_MAX, batched, direct } from "./transport.js";

export interface ClientOptions {
  /** A key with `use = ["claims"]`. */
  apiKey: string;
  /** How long to keep retrying a claim or a completion; 30 s by default. */
  timeoutMs?: number;
  /** How long to wait for one endpoint; 4 s by default. */
  requestTimeoutMs?: number;
  /** Replaces the global `fetch`, for example to present a client certificate. */
  fetch?: typeof fetch;
}

type Work<T> = (grant: Grant) => T | Promise<T>;
type ItemWork<Payload, T> = (grant: Grant, payload: Payload) => T | Promise<T>;
type Items<Payload> = readonly { key: Key; payload: Payload }[];

export class Client {
  /** @internal */
  readonly protocol: Protocol;

  /** @param endpoints API URLs of the cluster, tried in order. */
  constructor(endpoints: string | readonly string[], options: ClientOptions) {
    const { apiKey, timeoutMs = 30_000, requestTimeoutMs = 4000 } = options;
    if (!(timeoutMs > 0 && requestTimeoutMs > 0)) {
      throw new TypeError("timeoutMs and requestTimeoutMs must be positive");
    }
    const send = direct([endpoints].flat(), apiKey, options.fetch ?? fetch);
    this.protocol = {
      send,
      prefix: "",
      timeoutMs,
      requestTimeoutMs,
      recovery: new Recovery(),
      running: new Running(),
    };
  }

  /** With a serializer, results keep their type. */
  run<T>(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<T>,
    options: SerializedRunOptions<T>,
  ): Promise<T>;
  /**
   * Calls `work` at most once for `key` and returns its result's JSON form, first run or replay.
   *
   * An exception from `work` propagates. It leaves the outcome unknown, unless it is a
   * `NothingSent` or `FinalError`, or matches `releaseOn` or `finalOn`. A result that JSON cannot
   * hold leaves it unknown too, and throws `SerializationError`. Other failures throw a subclass
   * of `OncegateError`.
   */
  run<T>(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<T>,
    options?: RunOptions,
  ): Promise<Jsonified<T>>;
  async run(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<unknown>,
    options: JobOptions = {},
  ): Promise<unknown> {
    return (await this.execute(operation, key, payload, work, options)).value;
  }

  /** With a serializer, results keep their type. */
  execute<T>(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<T>,
    options: SerializedRunOptions<T>,
  ): Promise<Outcome<T>>;
  /** Like `run`, and also tells whether the result was replayed. */
  execute<T>(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<T>,
    options?: RunOptions,
  ): Promise<Outcome<Jsonified<T>>>;
  async execute(
    operation: string,
    key: Key,
    payload: unknown,
    work: Work<unknown>,
    options: JobOptions = {},
  ): Promise<Outcome<unknown>> {
    checkWork(work, options);
    const { protocol } = this;
    const { running } = protocol;
    if (running.refuses) throw closedError();
    try {
      return await running.track(() => runJob(protocol, operation, key, payload, work, options));
    } catch (error) {
      consume(error);
      throw error;
    }
  }

  /** With a serializer, results keep their type. */
  runBatch<Payload, T>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, T>,
    options: SerializedRunOptions<T>,
  ): Promise<PromiseSettledResult<T>[]>;
  /** Runs each item like `run`, up to 256 at a time, with batched requests. */
  runBatch<Payload, T>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, T>,
    options?: RunOptions,
  ): Promise<PromiseSettledResult<Jsonified<T>>[]>;
  async runBatch<Payload>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, unknown>,
    options: JobOptions = {},
  ): Promise<PromiseSettledResult<unknown>[]> {
    const outcomes = await this.executeBatch(operation, items, work, options);
    return outcomes.map((it) => (it.status === "rejected" ? it : { ...it, value: it.value.value }));
  }

  /** With a serializer, results keep their type. */
  executeBatch<Payload, T>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, T>,
    options: SerializedRunOptions<T>,
  ): Promise<PromiseSettledResult<Outcome<T>>[]>;
  /** Like `runBatch`, and also tells which results were replayed. */
  executeBatch<Payload, T>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, T>,
    options?: RunOptions,
  ): Promise<PromiseSettledResult<Outcome<Jsonified<T>>>[]>;
  async executeBatch<Payload>(
    operation: string,
    items: Items<Payload>,
    work: ItemWork<Payload, unknown>,
    options: JobOptions = {},
  ): Promise<PromiseSettledResult<Outcome<unknown>>[]> {
    const { running } = this.protocol;
    const { isNested } = running;
    const { send, idle } = batched(this.protocol.send);
    // The halted items of a batch never end, so its own shutdown waits only for their release.
    const pacer = new Pacer(idle, () => drain(this.protocol));
    const protocol = { ...this.protocol, send, pacer };
    const outcomes: PromiseSettledResult<Outcome<unknown>>[] = [];

    await running.track(async () => {
      while (outcomes.length < items.length && (isNested || !running.isClosed)) {
        const chunk = items.slice(outcomes.length, outcomes.length + BATCH_ITEMS_MAX);
        const shared = { ...options, journal: options.journal && declaredOnce(options.journal) };
        const run = async ({ key, payload }: (typeof chunk)[number]): Promise<Outcome<unknown>> => {
          checkWork(work, options);
          const item: Work<unknown> = (grant) => work(grant, payload);
          return runJob(protocol, operation, key, payload, item, shared);
        };
        outcomes.push(...(await Promise.allSettled(chunk.map(run))));
      }
    });
    while (outcomes.length < items.length) {
      outcomes.push({ status: "rejected", reason: closedError() });
    }
    for (const outcome of outcomes) if (outcome.status === "rejected") consume(outcome.reason);
    return outcomes;
  }

  /**
   * Refuses new runs and requests, except those that running work starts. Waits briefly for other
   * running work, and for unused claims to be released. Call it before the process exits.
   */
  close(): Promise<void> {
    const { running } = this.protocol;
    running.isClosed = true;
    return drain(this.protocol, running.othersEnded());
  }
}

function closedError(): UnavailableError {
  return new UnavailableError("the client is closed, so the work was not called");
}
