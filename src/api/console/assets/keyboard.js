// Keyboard shortcuts. An element declares its key with `aria-keyshortcuts`.

import { openDialog } from "./components.js";
import { find, h } from "./dom.js";

const DISABLED = "oncegate.shortcuts-disabled";

const HELP = [
  ["1–8", "Go to a page"],
  ["/", "Search all records"],
  ["f", "Filter this page"],
  ["j k", "Next or previous record"],
  ["x", "Select the record"],
  ["Enter", "Open the record"],
  ["c r a", "Complete, release or approve"],
  ["← →", "Read the values of a focused plot"],
  ["Esc", "Close a dialog"],
  ["?", "Show this list"],
];

/** @param {KeyboardEvent} event */
export function handleShortcut(event) {
  const { key, target, ctrlKey, metaKey, altKey } = event;
  if (ctrlKey || metaKey || altKey || localStorage.getItem(DISABLED) || find("dialog")) return;
  if (
    !(target instanceof Element) ||
    target.matches("input:not([type=checkbox]), textarea, select")
  )
    return;
  const row = target.closest("tbody tr");
  const control = find(`[aria-keyshortcuts="${CSS.escape(key)}"]`);
  if (key === "j" || key === "k") {
    const sibling = key === "j" ? row?.nextElementSibling : row?.previousElementSibling;
    (row ? sibling : find("tbody tr"))?.querySelector("a")?.focus();
  } else if (key === "x") row?.querySelector("input")?.click();
  else if (key === "?") showShortcuts();
  else if (control instanceof HTMLInputElement) {
    control.focus();
    control.select();
  } else if (control) control.click();
  else return;
  event.preventDefault();
}

export function showShortcuts() {
  const isEnabled = () => !localStorage.getItem(DISABLED);
  const onchange = () => localStorage.setItem(DISABLED, isEnabled() ? "true" : "");
  const rows = HELP.map(([keys, text]) =>
    h("div", {}, h("dt", {}, h("kbd", {}, keys)), h("dd", {}, text)),
  );
  const dialog = openDialog("Keyboard shortcuts", [
    h("dl", {}, rows),
    h(
      "footer.row",
      {},
      h(
        "label.row",
        {},
        h("input", { type: "checkbox", checked: isEnabled(), onchange }),
        "Enable shortcuts",
      ),
      h("button", { onclick: () => dialog.close(), autofocus: true }, "Close"),
    ),
  ]);
}
