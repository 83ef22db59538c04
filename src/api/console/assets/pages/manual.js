// Shows a section of the manual. The server has the pages to which the console links, as Markdown.

import * as api from "../api.js";
import { block, card, cells, code, pageHeader, table } from "../components.js";
import { h } from "../dom.js";
import { withQuery } from "../format.js";

export const MANUAL_PATH = "#/manual";

/** Code, bold text and links. The manual uses no other markup within a line. */
const MARKUP = /(\[[^\]]+\]\([^)]+\)|\*\*.+?\*\*|`[^`]+`)/;

/** @param {string} place A page and a section, such as "docs/guides/advice.md#cures". */
export function manualLink(place) {
  const [page, section] = place.split("#");
  return h("a", { href: withQuery(MANUAL_PATH, { page, section }) }, "Read in the manual");
}

/** @type {(context: PageContext) => PageLoader} */
export function manualPage({ params: { page, section } }) {
  return async () => {
    const sections = (await api.manual(page)).split(/^## /m).map((text) => {
      const [title, ...lines] = text.split("\n");
      return { title: title.replace(/^# /, ""), body: lines.join("\n") };
    });
    const wanted = sections.filter(({ title }) => anchor(title) === section);

    const whole = h("a.button", { href: withQuery(MANUAL_PATH, { page }) }, "Whole page");
    return () => [
      pageHeader(sections[0].title, page, wanted.length > 0 && whole),
      (wanted.length ? wanted : sections).map(({ title, body }) =>
        card(title, null, blocks(body, page)),
      ),
    ];
  };
}

/** @param {string} title */
const anchor = (title) => title.toLowerCase().replaceAll(" ", "-");

/** @type {(markdown: string, page: string) => Child} */
function blocks(markdown, page) {
  // Every second part is between two fences.
  return markdown.split(/^```.*$/m).map((part, index) => {
    if (index % 2) return block(part.trim());
    const paragraphs = part.split(/\n\n+/).filter((text) => text.trim());
    return paragraphs.map((text) => paragraph(text.trim(), page));
  });
}

/** @type {(text: string, page: string) => Child} */
function paragraph(text, page) {
  if (!text.startsWith("|")) return h("p", {}, inline(text.replaceAll("\n", " "), page));

  const [head, , ...rows] = text.split("\n").map((row) => row.slice(2, -2).split(" | "));
  /** @param {string[]} row */
  const rendered = (row) => row.map((cell) => inline(cell, page));
  const body = rows.map((row) => h("tr", {}, cells(rendered(row))));
  return table(head.join(", "), rendered(head), body);
}

/** @type {(text: string, page: string) => Child} */
function inline(text, page) {
  return text.split(MARKUP).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part.startsWith("`")) return code(part.slice(1, -1));
    if (part.startsWith("*")) return h("strong", {}, inline(part.slice(2, -2), page));

    const [label, target] = part.slice(1, -1).split("](");
    if (target.startsWith("#")) {
      const href = withQuery(MANUAL_PATH, { page, section: target.slice(1) });
      return h("a.cited", { href }, inline(label, page));
    }
    // The server has no other page, so the reader gets its name.
    const other = new URL(target, `file:///${page}`).pathname.slice(1);
    return [inline(label, page), h("span.muted", {}, ` (${other})`)];
  });
}
