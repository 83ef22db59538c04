/** Recognizes the responses and requests of HTTP clients. */

import { ClientRequest } from "node:http";

import { classesOf } from "../../failures.js";
import { encode, isObject, memberOf } from "../core/values.js";

/** The properties in which HTTP clients keep a request, with its credentials. */
const REQUEST = /^_?(raw_?)?(req|request|config|options)$/i;
const CREDENTIAL = /auth|(?<!idempotency.)key|token|secret|password|cookie/i;
/** These tell the responses of fetch, axios, node:http and undici from an application's data. */
const CLIENT_MEMBERS = ["bodyUsed", "config", "httpVersion", "trailers"];

export function statusOf(result: unknown): number | undefined {
  if (!isObject(result) || !("headers" in result)) return undefined;
  const status = memberOf(result, "statusCode") ?? memberOf(result, "status");
  const isOfClient = CLIENT_MEMBERS.some((member) => member in result);
  return typeof status === "number" && isOfClient ? status : undefined;
}

export function withoutRequests(form: object, original: unknown): object {
  const isRequest = (name: string): boolean =>
    REQUEST.test(name) && isClientsRequest(Reflect.get(form, name), original);
  if (!Object.keys(form).some(isRequest)) return form;
  return Object.fromEntries(Object.entries(form).filter(([name]) => !isRequest(name)));
}

/** The application's own data can have this shape too, even in an entity, and stays whole. */
function isClientsRequest(request: unknown, owner: unknown): boolean {
  if (request instanceof ClientRequest) return true;
  if (!isObject(request) || !("headers" in request)) return false;
  const isInstance = (it: unknown): boolean => !Array.isArray(it) && classesOf(it).length > 0;
  if (owner instanceof Error || isInstance(request) || isInstance(request.headers)) return true;
  return isInstance(owner) && CREDENTIAL.test(encode([Object.keys(request), request.headers]));
}
