/** The routes whose handlers keep a journal, written as in the policy. */

import { unescape } from "node:querystring";

const ROUTE = /^([A-Za-z]+)\s+(\/[^\s?#]*)$/;
const PARAMETER = /^\{[^{}*]+\}([^{}]*)$/;
const REST = /^\{\*[^{}*]+\}$/;
/** Another router's parameter, which would match nothing here. */
const FOREIGN = /^:|[{}<>*]/;

interface Route {
  method: string;
  segments: ((segment: string) => boolean)[];
  hasRest: boolean;
}

export class Routes {
  readonly #routes: Route[];

  constructor(routes: readonly string[] | undefined) {
    if (!Array.isArray(routes) || !routes.length) {
      throw new TypeError('routes must be an array of at least one, such as ["POST /payments"]');
    }
    this.#routes = routes.map(parse);
  }

  /** `target` is the raw path, with any query. */
  has(method: string | undefined, target: string): boolean {
    const [path] = target.split("?", 1);
    const given = split(path).map(normalize);

    // A router that resolves these, or reads the path as a URL, would reach another route.
    if (/[\\#]/.test(path) || given.includes(".") || given.includes("..")) return false;

    return this.#routes.some((route) => route.method === method && matches(route, given));
  }
}

function matches({ segments, hasRest }: Route, given: string[]): boolean {
  const hasLength = hasRest ? given.length > segments.length : given.length === segments.length;
  return hasLength && segments.every((accepts, index) => accepts(given[index]));
}

function parse(route: unknown): Route {
  const invalid = (): never => {
    const example = '"POST /orders/{id}/pay" or "POST /files/{*rest}"';
    throw new TypeError(`the route ${JSON.stringify(route)} is invalid; write it like ${example}`);
  };
  const [, method, path] = ROUTE.exec(String(route).trim()) ?? invalid();

  const parts = split(path);
  const hasRest = REST.test(parts.at(-1) ?? "");
  if (hasRest) parts.pop();

  const segments = parts.map((part) => {
    const parameter = PARAMETER.exec(part);
    if (!parameter && FOREIGN.test(part)) invalid();
    const literal = normalize(parameter ? parameter[1] : part);
    return (segment: string): boolean =>
      parameter ? segment !== literal && segment.endsWith(literal) : segment === literal;
  });
  return { method: method.toUpperCase(), segments, hasRest };
}

function split(path: string): string[] {
  return path.split("/").filter(Boolean);
}

function normalize(segment: string): string {
  return unescape(segment).toLowerCase();
}
