/** Describes an attempt's steps for operators, within the size of a header. */

import { classesOf, type Stored, wellFormed } from "../../failures.js";
import { BlockedError, type Warn, warn } from "./errors.js";
import type { Recorder } from "./recorder.js";
import type { Step } from "./step.js";
import { orNothing } from "./values.js";
import type { Interruption } from "./verify.js";

const MAX_BYTES = 1500;
const MAX_VERIFY_BYTES = 12_000;
const MAX_TYPE = 64;
const MAX_DETAIL = 200;
const REPORTED_KINDS = new Map([
  ["keyed_call", "call"],
  ["read", "transaction"],
]);

type Members = Record<string, unknown>;

export class Report {
  readonly reached = new Map<string, Step["kind"]>();
  /** In the order in which the steps failed. */
  readonly errors = new Map<string, unknown>();
  /** The steps whose error would be final but for its name. */
  readonly timeoutsByName = new Set<string>();
  readonly #warnings = new Set<string>();

  constructor(private readonly hasDetails: boolean) {}

  readonly warn: Warn = (code, text) => {
    this.#warnings.add(code);
    warn(text);
  };

  /** Returns the value of the marker's `report`. An attempt that has not begun has no recorder. */
  encode(recorder?: Recorder, verify?: Interruption, failure?: unknown): string {
    const names = new Set([...(recorder?.journal.steps.keys() ?? []), ...this.reached.keys()]);
    // A transaction that runs again may not have reached the calls of its first run.
    for (const name of recorder?.rows.keys() ?? []) names.add(name);
    const steps = recorder && [...names].map((name) => this.#step(recorder, name));
    const report = {
      ...this.#cause(failure),
      decision: recorder?.verdict,
      verify: verify && true,
      interrupted: verify?.hasHappened || undefined,
      warnings: verify && this.#warnings.size ? [...this.#warnings] : undefined,
      began: recorder && Number(recorder.journal.began),
      finished: steps?.filter((it) => it.state === "finished").length,
      steps,
    };
    const fitted = fit(report, steps ?? [], verify ? MAX_VERIFY_BYTES : MAX_BYTES);
    return Buffer.from(JSON.stringify(fitted)).toString("base64url");
  }

  #cause(failure: unknown): Members {
    if (failure === undefined) return {};
    if (failure instanceof BlockedError) return { step: failure.step, reason: failure.reportedAs };
    const [step] = this.errors.keys();
    const reason = step && this.timeoutsByName.has(step) ? "timeout_name" : undefined;
    return { step, reason, ...this.#describe(step ? this.errors.get(step) : failure) };
  }

  #step(recorder: Recorder, name: string): Members {
    const row = recorder.rows.get(name);
    const step = { name, ...this.#describe(this.errors.get(name)) };
    if (!row) return { ...step, kind: this.reached.get(name), state: "pending" };
    const { result, error, startedBy } = row;
    const kind = row.kind === "failed" ? undefined : (REPORTED_KINDS.get(row.kind) ?? row.kind);
    const key = kind === "call" ? recorder.providerKey(name) : row.sentKey;
    const stored = { ...step, kind, key };
    if (result !== null) return { ...stored, state: "finished", result: this.#detail(result) };
    if (!error) return { ...stored, state: "open", start: startedBy };
    const final = orNothing(() => JSON.parse(error) as Stored);
    return { ...stored, state: "failed", ...this.#error(final?.type, final?.message) };
  }

  #describe(error: unknown): Members {
    if (error === undefined || error instanceof BlockedError) return {};
    const message = orNothing(() => (error as Error).message);
    return this.#error(classesOf(error)[0]?.name ?? "Error", message ?? error);
  }

  #error(type: unknown, message: unknown): Members {
    return { error: cut(type, MAX_TYPE), message: this.#detail(message) };
  }

  #detail(text: unknown): string | undefined {
    return this.hasDetails ? cut(text, MAX_DETAIL) : undefined;
  }
}

function cut(text: unknown, length: number): string | undefined {
  return typeof text === "string" ? wellFormed(text.slice(0, length)) : undefined;
}

function fit(report: Members, steps: Members[], limit: number): Members {
  for (const detail of ["result", "message"]) {
    if (sizeOf(report) > limit) for (const it of [report, ...steps]) it[detail] = undefined;
  }
  if (sizeOf(report) <= limit) return report;
  const kept = new Set(steps);
  const rank = (step: Members): number => Number(step.state === "open");
  let size = sizeOf({ ...report, omitted: steps.length });
  for (const step of [...steps].reverse().sort((a, b) => rank(a) - rank(b))) {
    if (size <= limit || step.name === report.step) continue;
    size -= sizeOf(step) + 1;
    kept.delete(step);
  }
  return { ...report, steps: [...kept], omitted: steps.length - kept.size };
}

function sizeOf(members: Members): number {
  return Buffer.byteLength(JSON.stringify(members));
}
