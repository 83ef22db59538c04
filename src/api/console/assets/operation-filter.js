// The filter by operation. It needs an exact name, which few users know by heart.

import * as api from "./api.js";
import { code, field, input } from "./components.js";
import { h } from "./dom.js";
import { withQuery } from "./format.js";

const SUGGESTIONS_MAX = 8;

/**
 * Returns a function that reads the policy's listed operations, until that has succeeded once. A
 * page works without them.
 */
export function operationReader() {
  /** @type {OperationSummary[] | undefined} */
  let listed;
  return async () => {
    listed ??= (await api.operations().catch(() => null))?.operations.filter((it) => it.name);
    return listed ?? [];
  };
}

/** @type {(params: Record<string, string>, operations: OperationSummary[]) => Child} */
export function operationField(params, operations) {
  const options = operations.map((it) => h("option", { value: it.name, label: routeOf(it) }));
  return [
    field(
      "Operation",
      input("operation", params.operation, { placeholder: "Any", list: "operations" }),
    ),
    h("datalist", { id: "operations" }, options),
  ];
}

/**
 * Links to the same page for each operation that the filter may have meant.
 * @type {(path: string, params: Record<string, string>, operations: OperationSummary[]) => Child}
 */
export function operationSuggestions(path, params, operations) {
  if (!params.operation || operations.some((it) => it.name === params.operation)) return null;
  const text = params.operation.trim();
  const names = operations
    .filter((it) => `${it.name} ${routeOf(it)}`.toLowerCase().includes(text.toLowerCase()))
    .map((it) => it.name);
  // An unlisted route is named after its method and its path.
  if (names.length === 0 && text.startsWith("/")) names.push(`POST ${text}`, `PATCH ${text}`);

  const links = names
    .slice(0, SUGGESTIONS_MAX)
    .map((operation, index) => [
      index > 0 && " or ",
      h("a", { href: withQuery(path, { ...params, after: "", operation }) }, code(operation)),
    ]);
  return [
    " The policy lists no operation named ",
    code(params.operation),
    ".",
    links.length > 0 && [" Did you mean ", links, "?"],
  ];
}

/** @param {OperationSummary} operation */
export const routeOf = ({ terms }) => (terms.path ? `${terms.method} ${terms.path}` : "");
