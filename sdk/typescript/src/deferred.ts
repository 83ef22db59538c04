/**
 * Recognizes results that stand for work which has not happened. JSON turns most of them into `{}`,
 * so their key would be completed without its effect. Nothing here starts such work.
 */

/** These iterators only read data that exists. */
const COLLECTION_ITERATOR =
  /^(Array|Map|Set|String|RegExp String|Headers|URLSearchParams) Iterator$/;

const REMEDY = "finish it inside the work, and return plain data";

type Members = Record<PropertyKey, unknown>;

/** Says why this function can only return deferred work, if that is so. */
export function refusalOfWork(work: unknown): string | undefined {
  if (!tagOf(work).endsWith("GeneratorFunction")) return undefined;
  return "the work is a generator function, so calling it runs nothing; use an async function";
}

/** Says which deferred work is in this result, or in its collections and plain objects. */
export async function refusalOfResult(result: unknown): Promise<string | undefined> {
  // Deeper in a result, functions are methods or settings.
  const items: unknown[] = Array.isArray(result) && result.length ? result : [result];
  if (items.every((item) => typeof item === "function")) return refusal("a function");

  const promises: Members[] = [];
  const reached = new Set([result]);
  for (const value of reached) {
    if (typeof value !== "object" || value === null) continue;
    try {
      if (has(value, "then")) promises.push(value as Members);
      // Such a value chooses its own stored form, for which it may drain an iterator.
      if (has(value, "toJSON")) continue;
      const kind = lazyKindOf(value as Members);
      if (kind) return refusal(kind);
      for (const member of membersOf(value)) reached.add(member);
    } catch {
      // A proxy may refuse unknown names. Its JSON form decides whether it can be stored.
    }
  }

  const finished = await Promise.all(promises.map(isFulfilled));
  return finished.includes(false) ? refusal("a promise that is not fulfilled") : undefined;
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
    const hasData = Object.values(value).some((member) => typeof member !== "function");
    const isData = hasData || COLLECTION_ITERATOR.test(tagOf(value));
    return isData ? undefined : "a generator or an iterator";
  }

  // A stream of bytes is the body of a response, whose request has been made.
  if (!isAsync || tagOf(value) === "ReadableStream") return undefined;
  if (value.readableObjectMode === true && value.readableEnded !== true) return "a stream";
  return Object.keys(value).length ? undefined : "an asynchronous iterable";
}

/** The fields of an instance are its own business, such as the promise of a lazy relation. */
function membersOf(value: object): Iterable<unknown> {
  if (Array.isArray(value)) return value as unknown[];
  if (["Set", "Map"].includes(tagOf(value))) return (value as Set<unknown>).values();

  const prototype = Object.getPrototypeOf(value) as object | null;
  if (prototype && Object.getPrototypeOf(prototype)) return [];
  const fields = Object.values(Object.getOwnPropertyDescriptors(value));
  return fields.filter((field) => field.enumerable).map((field): unknown => field.value);
}

/** Avoids the value's own `then`, which would start a lazy query. */
async function isFulfilled(promise: Members): Promise<boolean> {
  let hasValue = false;
  try {
    // Bluebird's promises are not native, but tell their state.
    if (has(promise, "isFulfilled")) return (promise.isFulfilled as () => unknown)() === true;
    void Promise.prototype.then.call(promise, () => (hasValue = true), () => undefined);
  } catch {
    return false;
  }
  // The callback of a settled promise is already queued, so it runs first.
  await Promise.resolve();
  return hasValue;
}

function has(value: object, method: PropertyKey): boolean {
  return typeof Reflect.get(value, method) === "function";
}

/** Unlike `instanceof`, the tag also identifies objects of another realm. */
function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}
