// Elements that several pages use.

import { now } from "./api.js";
import { find, h } from "./dom.js";
import { integer, message, percent, relative, sum, utc, withQuery } from "./format.js";

const TOAST_MS = 8000;
const CIRCLE = "M12 3a9 9 0 1 0 0 18a9 9 0 0 0 0-18z";

const ICONS = {
  chart: "M4 4v16h16M8 15l4-5 3 3 5-7",
  alert: `${CIRCLE}M12 8v5M12 16v.1`,
  check: `${CIRCLE}M8 12l3 3 5-6`,
  search: "M10 4a6 6 0 1 0 0 12a6 6 0 0 0 0-12zM15 15l5 5",
  routes: "M4 8h15l-3-3M20 16H5l3 3",
  nodes: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1",
  log: "M6 3h12v18H6zM9 8h6M9 12h6M9 16h3",
  bulb: "M9 17v-3a6 6 0 1 1 6 0v3zM10 21h4",
  gauge: "M5 19a9 9 0 1 1 14 0zM12 14l4-5",
  globe: `${CIRCLE}M3 12h18M12 3c-5 5-5 13 0 18c5-5 5-13 0-18`,
  theme: `${CIRCLE}M12 3v18M12 8h8M12 12h9M12 16h8`,
  keyboard: "M3 6h18v12H3zM7 10h.1M12 10h.1M17 10h.1M8 14h8",
  exit: "M10 4H5v16h5M10 12h10l-3-3M20 12l-3 3",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
};

/** @typedef {keyof typeof ICONS} Icon */

/** @param {Icon} name */
export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));

/** @type {(name: Icon, label: string, onclick: () => void) => Element} */
export const iconButton = (name, label, onclick) =>
  h("button.quiet", { type: "button", title: label, "aria-label": label, onclick }, icon(name));

export const brand = () =>
  h("div.brand", {}, h("img", { src: "/console/logo.svg", alt: "" }), "oncegate");

/** @type {(tone: string, text: Child) => Element} */
export const badge = (tone, text) => h(`span.badge.${tone}`, {}, text);

/** @param {Child} text */
export const code = (text) => h("code", {}, text);

/** @type {(tone: string, ...content: Child[]) => Element} */
export const notice = (tone, ...content) =>
  h(
    `div.notice.${tone}`,
    { role: tone === "bad" && "alert" },
    icon(tone === "good" ? "check" : "alert"),
    h("div", {}, content),
  );

/** @type {(title: Child, subtitle: Child, ...actions: Child[]) => Element} */
export const pageHeader = (title, subtitle, ...actions) =>
  h(
    "header.page-header",
    {},
    h("div", {}, h("h1", {}, title), h("p.muted", {}, subtitle)),
    h("div.row", {}, actions),
  );

/** @type {(title: Child, aside: Child, ...content: Child[]) => Element} */
export const card = (title, aside, ...content) =>
  h(
    "section.card",
    {},
    h("header", {}, h("h2", {}, title), h("div.row.muted", {}, aside)),
    content,
  );

/** @type {(name: Icon, title: string, text: Child) => Element} */
export const empty = (name, title, text) =>
  h("div.empty", {}, icon(name), h("strong", {}, title), h("p.muted", {}, text));

/** @type {(label: string, control: Element) => Element} */
export const field = (label, control) => h("label.field", {}, h("span", {}, label), control);

/** @type {(name: string, value?: string, attributes?: object) => Element} */
export const input = (name, value, attributes) =>
  h("input", { name, value, autocomplete: "off", spellcheck: "false", ...attributes });

/** @type {(name: string, chosen: string | undefined, labels: Record<string, string>) => Element} */
export const select = (name, chosen, labels) =>
  h(
    "select",
    { name },
    Object.entries({ "": "Any", ...labels }).map(([value, label]) =>
      h("option", { value, selected: value === chosen }, label),
    ),
  );

/** @type {(path: string, params: Record<string, string>, next?: string | null) => Element} */
export const pager = (path, params, next) =>
  h(
    "div.row",
    {},
    params.after &&
      h("a.button", { href: withQuery(path, { ...params, after: "" }) }, "First page"),
    next && h("a.button", { href: withQuery(path, { ...params, after: next }) }, "Next page"),
  );

/** @param {string} at */
export const ago = (at) =>
  h("time", { datetime: at, title: utc(at) }, relative(now() - Date.parse(at)));

/** @param {Child[]} values */
export const cells = (values) => values.map((value) => h("td", {}, value));

/** @type {(label: string, columns: Child[], rows: Element[]) => Element} */
export function table(label, columns, rows) {
  const headings = columns.map((column) => h("th", { scope: "col" }, column));
  const content = h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, rows));
  return h("div.scroll", { role: "region", "aria-label": label, tabindex: 0 }, content);
}

/** @param {Record<string, Child>} values By label. Missing values are left out. */
export function facts(values) {
  const known = Object.entries(values).filter(([, value]) => value || value === 0);
  return h(
    "dl",
    {},
    known.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );
}

/** @param {string} text Shown with its line breaks. */
export function block(text) {
  const lines = text
    .replaceAll("\t", "  ")
    .split(/\r?\n/)
    .map((line) => [line, h("br")]);
  return h("pre", { tabindex: 0 }, lines);
}

/** @type {(counts: Record<string, number>, explain?: (name: string) => string) => Element} */
export function breakdown(counts, explain) {
  const total = sum(Object.values(counts));
  const rows = Object.entries(counts)
    .sort(([, a], [, b]) => b - a)
    .map(([name, count]) =>
      h(
        "li",
        {},
        h("span", {}, code(name), " ", h("span.muted", {}, explain?.(name))),
        h("progress", { max: total, value: count, "aria-hidden": "true" }),
        h("strong", {}, integer(count)),
        h("span.muted", {}, percent(count, total)),
      ),
    );
  return h("ul.breakdown", {}, rows);
}

/** @param {Stats} stats */
export function coverage({ processes }) {
  const names = processes.filter((it) => it.reporting).map((it) => it.name);
  const count = names.length === 1 ? "1 process" : `${names.length} processes`;
  return h("a", { href: "#/cluster", title: names.join(", ") }, `${count} reporting`);
}

/** @param {string} text */
export function toast(text) {
  const element = h("div.toast", {}, text);
  find("#toasts")?.replaceChildren(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** @type {(title: string, content: Child) => HTMLDialogElement} */
export function openDialog(title, content) {
  const element = h("dialog", { "aria-label": title }, h("h2", {}, title), content);
  const dialog = /** @type {HTMLDialogElement} */ (element);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** @param {string | null} [value] */
export function copyable(value) {
  if (!value) return null;
  const button = isSecureContext && iconButton("copy", "Copy", () => copy(value));
  return h("span.copyable", {}, code(value), button);
}

/** @type {(text: string, label: string) => Element} */
export function copyableBlock(text, label) {
  /** @param {Event} event */
  const onclick = ({ currentTarget }) => {
    if (isSecureContext) return copy(text);
    // A page without TLS cannot use the clipboard.
    const lines = /** @type {Element} */ (currentTarget).previousElementSibling;
    if (lines) getSelection()?.selectAllChildren(lines);
    toast("Selected. Copy it with your keyboard.");
  };
  const attributes = { type: "button", title: label, "aria-label": label, onclick };
  return h("div.copyable", {}, block(text), h("button.quiet", attributes, icon("copy")));
}

/** @param {string} text */
const copy = (text) =>
  navigator.clipboard
    .writeText(text)
    .then(() => "Copied", message)
    .then(toast);
