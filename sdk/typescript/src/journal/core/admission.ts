/** Decides how a server receives a request, from its path and the `entry` of its journal. */

import type { Routes } from "../../routes.js";
import { isRequired, parameterOf } from "../../scope.js";
import { identify } from "./header.js";
import { orNothing } from "./values.js";

const PREFIX = "/.oncegate/journal/v1/required/attempt/of";

export const REFUSALS = {
  route: 'an operation has journal = "required", but withJournal does not list its route',
  header: `a path under ${PREFIX} needs the Idempotency-Journal header that the gateway sends`,
  prefix: `a request with a required journal lacks the prefix ${PREFIX}; no proxy may remove it`,
};

export type Refusal = keyof typeof REFUSALS;

export interface Admission {
  /** The path and query that the application sees. */
  target: string;
  /** The handler is said to keep a journal, so a response without an attempt has run nothing. */
  isDeclared: boolean;
}

export function admit(
  routes: Routes | undefined,
  method: string | undefined,
  url: string,
  header: string | undefined,
): Admission | Refusal {
  const entry = isRequired(header) ? (parameterOf(header, "entry") ?? "absent") : undefined;
  const isResend = entry === "existing" || entry === "known";
  const isListed = (target: string): boolean => routes?.has(method, target) ?? false;

  if (url.startsWith(`${PREFIX}/`)) {
    if (!isResend || !orNothing(() => identify(header ?? ""))) return "header";
    const target = url.slice(PREFIX.length);
    return isListed(target) ? { target, isDeclared: true } : "route";
  }

  if ((isResend || entry === "absent") && routes) return "prefix";
  return { target: url, isDeclared: entry === "always" || (entry === "ordinary" && isListed(url)) };
}
