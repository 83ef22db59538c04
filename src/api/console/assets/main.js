// Sign-in, navigation and the refresh loop.

import * as api from "./api.js";
import { badge, brand, icon, iconButton, notice, pageHeader } from "./components.js";
import { find, h, patch } from "./dom.js";
import { UNKNOWN, compact, message } from "./format.js";
import { handleShortcut, showShortcuts } from "./keyboard.js";
import { ADVICE_PATH, advicePage } from "./pages/advice.js";
import { AUDIT_PATH, auditPage } from "./pages/audit.js";
import { clusterPage } from "./pages/cluster.js";
import { MANUAL_PATH, manualPage } from "./pages/manual.js";
import { operationsPage } from "./pages/operations.js";
import { overviewPage } from "./pages/overview.js";
import { queuePage } from "./pages/queue.js";
import { recordPage } from "./pages/record.js";
import { RESOURCES_PATH, resourcesPage } from "./pages/resources.js";
import { SEARCH_PATH, searchBox, searchPage } from "./pages/search.js";
import { requireCredentials, returnFromProvider, signInForm } from "./sign-in.js";

const REFRESH_MS = 5000;
/** A refresh that takes longer marks the page as stale, so a frozen node shows within 9 s. */
const OVERDUE_MS = 4000;
const THEME = "oncegate.theme";

const PAGES = /** @type {const} */ ([
  { path: "#/", title: "Overview", icon: "chart", open: overviewPage },
  { path: "#/indeterminate", title: "Unfinished", icon: "alert", open: queuePage },
  { path: "#/record", title: "Records", icon: "search", open: recordPage },
  { path: "#/operations", title: "Operations", icon: "routes", open: operationsPage },
  { path: "#/cluster", title: "Cluster", icon: "nodes", open: clusterPage },
  { path: AUDIT_PATH, title: "Audit log", icon: "log", open: auditPage },
  { path: ADVICE_PATH, title: "Advice", icon: "bulb", open: advicePage },
  { path: RESOURCES_PATH, title: "Resources", icon: "gauge", open: resourcesPage },
]);

/** It is opened by the search box, and has no link of its own. */
const SEARCH = { path: SEARCH_PATH, title: "Search", open: searchPage };

/** Other pages link to its sections. */
const MANUAL = { path: MANUAL_PATH, title: "Manual", open: manualPage };

const root = /** @type {HTMLElement} */ (find("#app"));

/** The pages about the whole cluster, which an admin who is limited to tenants cannot open. */
const CLUSTER_PAGES = ["#/", "#/cluster", ADVICE_PATH, RESOURCES_PATH];

/** @param {AdminIdentity} admin */
const pagesOf = (admin) => PAGES.filter((it) => !admin.tenants || !CLUSTER_PAGES.includes(it.path));

/** @type {(error: unknown) => boolean} */
const isRefusal = (error) => api.hasStatus(error, 401) || api.hasStatus(error, 403);

/** @type {(error: unknown) => boolean} Such a response comes from a node that works. */
const isClientError = (error) =>
  error instanceof api.ApiError && error.status >= 400 && error.status < 500;

/** @type {PageContext | null} The open page, if signed in. */
let current = null;
let queueLength = "";
/** Whether the node has served the latest refresh in time. It outlasts a change of the page. */
let isLive = true;
/** @type {string | null} The identity provider, if the policy has one. */
let issuer = null;

async function signIn() {
  try {
    openPage(await api.whoami());
  } catch (error) {
    if (isRefusal(error)) api.clearToken();
    showSignIn(message(error));
  }
}

function signOut(problem = "") {
  api.clearToken();
  showSignIn(problem);
}

function showSignIn(problem = "", isWaiting = false) {
  [current, queueLength] = [null, ""];
  isLive = true;
  document.querySelector("dialog")?.close();
  document.title = "Sign in · oncegate";
  /** @param {string} token */
  const onToken = (token) => {
    api.setToken(token);
    showSignIn("", true);
    signIn();
  };
  const form = signInForm({ issuer, problem, isWaiting, onToken, onProblem: showSignIn });
  patch(root, h("main.sign-in", {}, form));
  find(issuer && !find("input:focus") ? "button" : "input")?.focus();
}

/** @param {AdminIdentity} admin */
function openPage(admin) {
  const hash = location.hash;
  const [path] = hash.split("?");
  const pages = [...pagesOf(admin), SEARCH, MANUAL];
  const page = pages.find((it) => it.path === path) ?? pages[0];
  const params = Object.fromEntries(new URLSearchParams(hash.slice(path.length)));
  /** @type {PageContext} */
  const context = (current = {
    admin,
    params,
    redraw,
    refresh,
    isOpen: () => current === context,
    isLive: () => isLive,
  });
  const load = page.open(context);
  /** @type {(() => Child) | undefined} */
  let render;
  let [problem, timer, latest] = ["", 0, 0];
  let overdueTimer = 0;

  function redraw() {
    if (current !== context) return;
    const retry = h("button", { onclick: refresh }, "Retry");
    const title = render ? "The data below is out of date. " : "This page could not be loaded. ";
    const content = [
      !render && pageHeader(page.title, null),
      problem &&
        notice("bad", h("div.spread", {}, h("span", {}, h("strong", {}, title), problem), retry)),
      render && !isLive && !problem && overdueNotice(),
      render
        ? render()
        : !problem && h("div.skeleton", { role: "progressbar", "aria-label": "Loading" }),
    ];
    patch(root, [
      sidebar(context.admin, page.path),
      h(
        "div.content",
        {},
        searchBox(page === SEARCH ? params.q : ""),
        h(isLive ? "main.stack" : "main.stack.stale", { tabindex: -1, "data-key": hash }, content),
      ),
    ]);
  }

  function markStale() {
    if (current !== context) return;
    isLive = false;
    redraw();
  }

  async function refresh() {
    clearTimeout(timer);
    if (current !== context || (document.hidden && render)) return;
    const round = ++latest;
    overdueTimer ||= setTimeout(markStale, OVERDUE_MS);
    const [loaded, identified, stats] = await Promise.allSettled([
      load(),
      api.whoami(),
      context.admin.tenants ? null : api.stats(),
    ]);
    if (current !== context || round !== latest) return;
    clearTimeout(overdueTimer);
    overdueTimer = 0;

    if (identified.status === "fulfilled") {
      // Nothing that was loaded for other tenants may stay, not even in a dialog.
      if (JSON.stringify(identified.value.tenants) !== JSON.stringify(context.admin.tenants))
        return openPage(identified.value);
      context.admin = identified.value;
    } else if (isRefusal(identified.reason)) {
      const hasExpired = api.hasStatus(identified.reason, 401);
      return signOut(
        hasExpired ? "Your token is no longer valid. Sign in again." : message(identified.reason),
      );
    }
    if (loaded.status === "fulfilled") render = loaded.value;
    queueLength = stats.status === "fulfilled" ? lengthOf(stats.value?.indeterminate) : UNKNOWN;
    const failures = [loaded, identified, stats].filter((it) => it.status === "rejected");
    problem = failures.length ? message(failures[0].reason) : "";
    // A page that was refused from the start has no data that could be stale.
    isLive = failures.every((it) => !render && isClientError(it.reason));
    timer = setTimeout(refresh, REFRESH_MS);
    redraw();
  }

  document.querySelector("dialog")?.close();
  document.title = `${page.title} · oncegate`;
  redraw();
  find("main")?.focus({ preventScroll: true });
  scrollTo(0, 0);
  refresh();
}

const overdueNotice = () =>
  notice("warn", h("strong", {}, "The data below is stale. "), `Waiting for ${location.host}.`);

/** @param {QueueSummary} [queue] Missing for an admin who is limited to tenants. */
function lengthOf(queue) {
  if (!queue) return "";
  if (queue.records) return compact(queue.records) + (queue.complete ? "" : "+");
  return queue.complete ? "" : UNKNOWN;
}

/** @type {(admin: AdminIdentity, path: string) => Element} */
function sidebar(admin, path) {
  const links = pagesOf(admin).map((page, index) =>
    h(
      "a",
      {
        href: page.path,
        "aria-current": page.path === path && "page",
        "aria-keyshortcuts": index + 1,
      },
      icon(page.icon),
      page.title,
      page.open === queuePage && queueLength && badge("warn", queueLength),
    ),
  );
  const tenants = (admin.role === "operator" ? admin.operator_tenants : admin.tenants)?.join(", ");
  const leave = () => {
    requireCredentials();
    signOut();
  };
  return h(
    "header.sidebar",
    {},
    h("button.skip", { onclick: () => find("main")?.focus() }, "Skip to content"),
    brand(),
    h("nav", { "aria-label": "Pages" }, links),
    h(
      "div.account",
      {},
      h(
        `small.key.${isLive ? "good" : "bad"}`,
        {},
        `${isLive ? "Live" : "Stale"} · ${location.host}`,
      ),
      h("strong", {}, admin.name),
      h(
        "div.row",
        {},
        badge("neutral", admin.role),
        tenants && h("small.muted", { title: tenants }, `of ${tenants}`),
      ),
      h(
        "div.row",
        {},
        iconButton("theme", "Switch theme", switchTheme),
        iconButton("keyboard", "Keyboard shortcuts", showShortcuts),
        iconButton("exit", "Sign out", leave),
      ),
    ),
  );
}

/** Switches between the system's theme and its opposite. */
function switchTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  localStorage.setItem(THEME, localStorage.getItem(THEME) === opposite ? "" : opposite);
  applyTheme();
}

function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME) ?? "";
}

addEventListener("hashchange", () => current && openPage(current.admin));
addEventListener("visibilitychange", () => current?.refresh());
addEventListener("keydown", handleShortcut);
applyTheme();
const [described, returned] = await Promise.allSettled([api.sso(), returnFromProvider()]);
if (described.status === "fulfilled") issuer = described.value.issuer;
if (api.hasToken()) signIn();
else showSignIn(returned.status === "rejected" ? message(returned.reason) : "");
