/**
 * Refuses a step's writes through any pool or connection of pg or mysql2. The hooks are in the
 * drivers' classes, because an application has pools that no journal knows.
 */

import { AsyncResource } from "node:async_hooks";
import { EventEmitter } from "node:events";

import { currentWork } from "../core/context.js";
import { intercept, isLent, textOf } from "./shared.js";
import { checkStrayWrite, isWrite } from "./writes.js";

type Callback = (error: unknown) => void;

const STATEMENT_METHODS = ["query", "execute"];
const CHECKOUT_METHODS = ["connect", "getConnection"];
const watched = new WeakSet<object>();

/** Watches every pool of this one's class. A test double keeps its own methods. */
export function watchPoolsLike(pool: object): void {
  for (const owner of unwatchedOwners(Object.getPrototypeOf(pool))) {
    refuseWrites(owner, () => true);
    for (const name of ownMethods(owner, CHECKOUT_METHODS)) {
      intercept(owner, name, (proceed, args) => {
        bindCallback(args);
        return proceed();
      });
    }
  }
}

/** Watches every connection of this one's class. Another library could run a step on one. */
export function watchConnectionsLike(connection: unknown): void {
  for (const owner of unwatchedOwners(connection)) {
    refuseWrites(owner, (it) => currentWork()?.hasLoan === true && !isLent(it as object));
  }
}

/** Yields an object and its prototypes, each once in the life of the process. */
function* unwatchedOwners(start: unknown): Generator<object> {
  let owner = start as object | null | undefined;
  while (owner && !watched.has(owner)) {
    watched.add(owner);
    yield owner;
    owner = Object.getPrototypeOf(owner) as object | null;
  }
}

function ownMethods(owner: object, names: string[]): string[] {
  return names.filter((name) => Object.hasOwn(owner, name));
}

function refuseWrites(owner: object, isOutsideStep: (receiver: unknown) => boolean): void {
  for (const name of ownMethods(owner, STATEMENT_METHODS)) {
    intercept(owner, name, (proceed, args, receiver) => {
      bindCallback(args);
      try {
        if (currentWork() && isOutsideStep(receiver) && isWrite(textOf(args[0]))) checkStrayWrite();
      } catch (error) {
        return fail(args, error);
      }
      return proceed();
    });
  }
}

/** A callback would run in the context of the step that opened or released its connection. */
function bindCallback(args: unknown[]): void {
  const last = args.at(-1);
  if (typeof last === "function") args[args.length - 1] = AsyncResource.bind(last as Callback);
}

/** An exception in a chain of callbacks would end the process, so a callback gets the error. */
function fail(args: unknown[], error: unknown): EventEmitter {
  const { onResult } = Object(args[0]) as { onResult?: unknown };
  const callback = [args.at(-1), onResult].find((it) => typeof it === "function");
  if (!callback) throw error;

  // mysql2 releases a connection when its statement ends.
  const statement = new EventEmitter();
  process.nextTick(() => {
    statement.emit("end");
    (callback as Callback)(error);
  });
  return statement;
}
