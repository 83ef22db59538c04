/**
 * Recognizes results that stand for work which has not happened. JSON turns most of them into `{}`,
 * so their key would be completed without its effect. Nothing here starts such work.
 */

/** These iterators only read data that exists. */
const COLLECTION_ITERATOR =
  /^(Array|Map|Set|String|RegExp String|Headers|URLSearchParams) Iterator$/;

const REMEDY = "finish it inside the work, and return plain data";

type Members = Record<PropertyKey, unknown>;
type State = "pending" | "rejected" | { value: unknown };

interface Part {
  kind: "data" | "empty list" | "instance" | "promise" | { lazy: string };
  value: unknown;
  /** The outermost object or map around the value. The items of a list do not belong together. */
  record?: object;
}

/** Says why this function can only return deferred work, if that is so. */
export function refusalOfWork(work: unknown): string | undefined {
  if (!tagOf(work).endsWith("GeneratorFunction")) return undefined;
  return "the work is a generator function, so calling it runs nothing; use an async function";
}

/** Says which deferred work is in this result. A result that cannot be read shows none. */
export function refusalOfResult(result: unknown): Promise<string | undefined> {
  return search(result).catch(() => undefined);
}

async function search(result: unknown): Promise<string | undefined> {
  // Deeper in a result, functions are methods or settings.
  const items: unknown[] = Array.isArray(result) ? Object.values(result) : [result];
  const isFunction = (item: unknown): boolean => typeof item === "function";
  if (items.length && items.every(isFunction)) return refusal("a function");

  // An instance or a promise's value counts only if it has nothing but work. With data, its fields
  // are its own business, such as the promise of a lazy relation.
  const whole = [result];
  const roots = new Map<unknown, Part["record"]>([[whole, undefined]]);
  for (const [root, outerRecord] of roots) {
    if (root !== whole && hasData(root)) continue;
    const promises: Part[] = [];
    for (const part of partsOf(root, root !== whole, outerRecord)) {
      if (part.kind === "promise") promises.push(part);
      else if (part.kind === "instance") roots.set(part.value, part.record);
      else if (typeof part.kind === "object") return refusal(part.kind.lazy);
    }

    const states = await Promise.all(promises.map(({ value }) => stateOf(value as Members)));
    const pending = promises.filter((_, index) => states[index] === "pending");
    const records = new Set(pending.map(({ record }) => record));
    if (![...records].every(isRecordWithData)) return refusal("a pending promise");
    if (states.includes("rejected") && !hasData(result)) return refusal("a rejected promise");

    for (const [index, state] of states.entries()) {
      if (typeof state === "object") roots.set(state.value, promises[index].record);
    }
  }
  return undefined;
}

function hasData(root: unknown): boolean {
  for (const { kind } of partsOf(root, true)) if (kind === "data") return true;
  return false;
}

/** Beside data, a promise is something that goes on, such as a mail, and not the work itself. */
function isRecordWithData(record: Part["record"]): boolean {
  for (const { kind } of partsOf(record, true)) {
    if (kind === "data" || kind === "empty list") return true;
  }
  return false;
}

/** Yields what is in the collections and plain objects of a value, and perhaps in its instances. */
function* partsOf(root: unknown, opensInstances: boolean, outerRecord?: object): Generator<Part> {
  const reached = new Map([[root, outerRecord]]);
  for (const [value, record] of reached) {
    if (value === null || value === undefined || typeof value === "function") continue;
    try {
      const kind = kindOf(value);
      if (kind && !(kind === "instance" && opensInstances)) {
        yield { kind, value, record };
        continue;
      }

      const isList = Array.isArray(value) || tagOf(value) === "Set";
      const innerRecord = record ?? (isList ? undefined : value);
      for (const member of membersOf(value)) {
        if (!reached.has(member)) reached.set(member, innerRecord);
      }
    } catch {
      // A proxy may refuse unknown names. Its JSON form decides whether it can be stored.
      yield { kind: "data", value };
    }
  }
}

/** Returns nothing for a collection or a plain object that must be opened. */
function kindOf(value: NonNullable<unknown>): Part["kind"] | undefined {
  if (typeof value !== "object" || ArrayBuffer.isView(value)) return "data";
  if (has(value, "then")) return "promise";
  // Such a value chooses its own stored form, for which it may drain an iterator.
  if (has(value, "toJSON")) return "data";
  const lazy = lazyKindOf(value as Members);
  if (lazy) return { lazy };

  if (Array.isArray(value)) return value.length ? undefined : "empty list";
  if (isSetOrMap(value)) return undefined;
  const prototype = Object.getPrototypeOf(value) as object | null;
  return prototype && Object.getPrototypeOf(prototype) ? "instance" : undefined;
}

function refusal(kind: string): string {
  return `the work has returned ${kind}, which may not have run; ${REMEDY}`;
}

function lazyKindOf(value: Members): string | undefined {
  const observable = (Symbol as { observable?: symbol }).observable ?? "@@observable";
  const isObservable = has(value, observable) || has(value, "@@observable") || has(value, "pipe");
  if (has(value, "subscribe") && isObservable) return "an Observable";

  const isAsync = has(value, Symbol.asyncIterator);
  if (has(value, "next") && (isAsync || has(value, Symbol.iterator))) {
    // A page of results may have both methods too, but it also has data.
    const isData = hasFields(value) || COLLECTION_ITERATOR.test(tagOf(value));
    return isData ? undefined : "a generator or an iterator";
  }

  // A collection's class may have the same method, beside items that are private.
  const iterate: unknown = Object.getOwnPropertyDescriptor(value, Symbol.iterator)?.value;
  if (tagOf(iterate) === "GeneratorFunction" && !hasFields(value)) return "a lazy iterable";

  // A stream of bytes is the body of a response, whose request has been made.
  if (!isAsync || tagOf(value) === "ReadableStream") return undefined;
  if (value.readableObjectMode === true && value.readableEnded !== true) return "a stream";
  return Object.keys(value).length ? undefined : "an asynchronous iterable";
}

function hasFields(value: Members): boolean {
  return Object.values(value).some((member) => typeof member !== "function");
}

function isSetOrMap(value: object): value is Set<unknown> {
  return ["Set", "Map"].includes(tagOf(value));
}

function membersOf(value: object): Iterable<unknown> {
  if (Array.isArray(value)) return value as unknown[];
  if (isSetOrMap(value)) return value.values();

  // A getter could start work, so its name stands for its data.
  const fields = Object.entries(Object.getOwnPropertyDescriptors(value));
  return fields
    .filter(([, field]) => field.enumerable)
    .map(([name, field]): unknown => ("value" in field ? field.value : name));
}

/** Avoids the value's own `then`, which would start a lazy query. */
async function stateOf(promise: Members): Promise<State> {
  let state: State = "pending";
  try {
    // Bluebird's promises are not native, but tell their state.
    if (has(promise, "isFulfilled")) {
      const ask = (method: string): unknown =>
        has(promise, method) ? (promise[method] as () => unknown)() : undefined;
      if (ask("isFulfilled") === true) return { value: ask("value") };
      return ask("isRejected") === true ? "rejected" : "pending";
    }
    const onValue = (value: unknown): State => (state = { value });
    void Promise.prototype.then.call(promise, onValue, () => (state = "rejected"));
  } catch {
    return "pending";
  }
  // The callback of a settled promise is already queued, so it runs first.
  await Promise.resolve();
  return state;
}

function has(value: object, method: PropertyKey): boolean {
  return typeof Reflect.get(value, method) === "function";
}

/** Unlike `instanceof`, the tag also identifies objects of another realm. */
function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}
