/** What the cluster decides for a request of the middleware. */

import type { HeaderLines, Message } from "./buffering.js";
import type { Lease } from "./lease.js";

export interface Rendered {
  status: number;
  headers: HeaderLines;
  body_base64: string;
}

export type Decision =
  | { state: "pass"; headers: HeaderLines; journal?: string }
  | { state: "respond"; response: Rendered };

/** Nothing is left to decide once a request has been executed. */
export type Verdict = Decision | "executed";

/** Returns what `work` returns under a grant, or else the cluster's decision. */
export type Claim = <T>(
  message: Message,
  work: (lease: Lease) => Promise<T>,
) => Promise<T | Decision>;
