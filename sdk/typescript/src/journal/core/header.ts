/** The `Idempotency-Journal` request header, and the keys that are derived from it. */

import { createHash, randomBytes } from "node:crypto";

import { JournalError } from "./errors.js";
import type { Pinned } from "./identity.js";
import { Interruption, IS_VERIFIABLE } from "./verify.js";

const IDENTIFIER = /"([ !#-[\]-~]{1,128})"/;
const PARAMETER = /; *([a-z*][a-z0-9_.*-]*)(?:=("(?:[^"\\]|\\.)*"|[^;", ]+))?/g;
const ITEM = new RegExp(`^${IDENTIFIER.source}((?:${PARAMETER.source})*)$`);
const NAMES = /"([^"\\]*)"/;
/** These can be in the header only to make a library without `entry` require its journal. */
const IGNORABLE = /^"(began|released|finished)"$/;
const DEFAULTS = { finished: "0", database: '""', open: '""' };

/** An operator's decision about one start of a step. */
export interface Decision {
  action: string;
  name: string;
  start: string;
  /** JSON text in Base64url. */
  result: string;
}

/** One attempt of a request. The members are named like the parameters of the statements. */
export interface Identity extends Pinned {
  key: string;
  digest: string;
  since: bigint;
  retention_ms: bigint;
  provider_ms: bigint;
  expires_at: bigint;
  restored: number;
  released: boolean;
  /** The attempt may only continue a journal that this request has begun. */
  onlyContinues: boolean;
  /** The `began` of the journal that the cluster knows to have a step. */
  knownBegan?: bigint;
  /** The `began` of a journal that this attempt creates. */
  began: bigint;
  /** The steps that the cluster knows to be open. */
  open: string[];
  continued: boolean;
  lost: boolean;
  /** With `lost`, the only steps that may have started, if reports prove that. */
  started?: string[];
  stores: boolean;
  attempt: string;
  report: boolean;
  finished: number;
  decision?: Decision;
  verify?: Interruption;
}

/** Parses the header, and gives the attempt a new ID. */
export function identify(header: string): Identity {
  const malformed = (): never => {
    const shown = JSON.stringify(header.slice(0, 400));
    throw new JournalError(`the Idempotency-Journal header is malformed: ${shown}`);
  };
  const [, key, parameters] = ITEM.exec(header.trim()) ?? malformed();
  const given = parse(parameters);
  const read = (name: string, form: RegExp): string => {
    const match = given.get(name)?.match(form);
    return match && match[0] === match.input ? match[1] : malformed();
  };
  const integer = (name: string): bigint => BigInt(read(name, /(\d{1,15})/));
  const flag = (name: string): boolean => given.has(name) && read(name, /\?([01])/) === "1";
  const names = (name: string): string[] => read(name, NAMES).split(" ").filter(Boolean);
  const hasEntry = flag("required") && given.has("entry");
  const entry = hasEntry ? read("entry", /(always|ordinary|existing|known)/) : undefined;
  const knownBegan = given.has("began") ? integer("began") : undefined;
  const [since, retention_ms] = [integer("since"), 1000n * integer("retention")];
  const [action, point] = [given.get("decision"), given.get("interrupt")];
  const isVerified = IS_VERIFIABLE && given.get("verify") === "?1";
  const decision = (action: string): Decision => ({
    action,
    name: read("step", IDENTIFIER),
    start: read("start", IDENTIFIER),
    result: given.get("result")?.slice(1, -1) ?? "",
  });
  return {
    key,
    digest: read("digest", IDENTIFIER),
    since,
    retention_ms,
    provider_ms: 1000n * integer(action ? "remembered" : "provider"),
    expires_at: since + retention_ms,
    restored: Number(flag("restored")),
    released: flag("released"),
    pin: flag("required") ? read("database", /"([A-Za-z0-9-]{0,128})"/) : undefined,
    movable: flag("movable"),
    onlyContinues: entry === "existing",
    knownBegan,
    // A lost journal's provider keys were derived from its `began`.
    began: flag("lost") ? (knownBegan ?? since) : since,
    open: names("open"),
    continued: flag("continued"),
    lost: flag("lost"),
    started: given.has("started") ? names("started") : undefined,
    stores: flag("stores"),
    attempt: newId(),
    report: given.get("report") === "?1",
    finished: Number(integer("finished")),
    decision: action ? decision(action) : undefined,
    verify: isVerified ? new Interruption(point, point && read("at", IDENTIFIER)) : undefined,
  };
}

function parse(parameters: string): Map<string, string> {
  const given = new Map<string, string>();
  for (const [, name, value = "?1"] of parameters.matchAll(PARAMETER)) given.set(name, value);

  const ignored = IGNORABLE.exec(given.get("ignore") ?? "");
  if (ignored) given.delete(ignored[1]);
  return new Map([...Object.entries(DEFAULTS), ...given]);
}

export function newId(): string {
  return randomBytes(16).toString("hex");
}

export function providerKey(journalKey: string, began: bigint, step: string): string {
  return uuidOf(`${journalKey}\n${began}\n${step}`);
}

/** A derived key has the form of a random UUID, which some providers require. */
export function uuidOf(text: string): string {
  const hash = createHash("sha256").update(text).digest();
  hash[6] = (hash[6] & 0x0f) | 0x40;
  hash[8] = (hash[8] & 0x3f) | 0x80;
  return hash.toString("hex", 0, 16).replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
