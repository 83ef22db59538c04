// Submits each framework's form in Chromium, under the policy of the manual's recipe, and counts
// the handler's effects. scripts/release/recipes.sh runs this in a network of its own.

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").Request} Request */
/** @typedef {import("node:test").TestContext} TestContext */
/** @typedef {{ effects: number, isHolding: boolean, hasTapped?: boolean }} Ledger */

const [APP, LEDGER, GATEWAY] = [3000, 3001, 8080].map((port) => `http://127.0.0.1:${port}`);
const RECIPES = fs.readFileSync("recipes.md", "utf8");

/** @type {(heading: string, language: string) => string} */
const block = (heading, language) =>
  RECIPES.split(`## ${heading}\n`)[1].split("```" + language + "\n")[1].split("```")[0];

/** @param {() => unknown} condition */
async function until(condition) {
  const deadline = Date.now() + 120_000;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out: ${condition}`);
    await sleep(50);
  }
}

/** @type {(t: TestContext, cwd: string, command: string, readyUrl: string) => Promise<void>} */
async function start(t, cwd, command, readyUrl) {
  const [program, ...args] = command.split(" ");
  const env = { ...process.env, EFFECT_URL: `${LEDGER}/effect` };
  const child = spawn(program, args, { cwd, env, stdio: ["ignore", "ignore", "inherit"] });
  t.after(() => child.kill("SIGKILL") && once(child, "exit"));
  await until(() => fetch(readyUrl).then((it) => it.ok, () => false));
}

/**
 * Counts effects, and can hold a handler until the page has tapped again.
 * @type {(t: TestContext) => Ledger}
 */
function startLedger(t) {
  const ledger = { effects: 0, isHolding: false };
  const server = http.createServer(async ({ url }, response) => {
    if (url === "/effect") ledger.effects++;
    if (url === "/tapped") ledger.hasTapped = true;
    await until(() => (url === "/started" ? ledger.effects : !ledger.isHolding));
    response.setHeader("connection", "close").end();
  });
  server.listen(new URL(LEDGER).port, "127.0.0.1");
  t.after(() => server.close());
  return ledger;
}

/**
 * Taps again while the handler runs, and returns the second request.
 * @type {(page: Page, origin: string, ledger: Ledger) => Promise<Request>}
 */
async function doubleTap(page, origin, ledger) {
  Object.assign(ledger, { effects: 0, isHolding: true, hasTapped: false });
  await page.goto(origin, { waitUntil: "networkidle" });
  const posts = [];
  page.on("request", (it) => it.method() === "POST" && posts.push(it));
  await page.getByRole("button").evaluate((button, url) => {
    button.click();
    fetch(`${url}/started`, { mode: "no-cors" }).then(() => {
      button.click();
      fetch(`${url}/tapped`, { mode: "no-cors" });
    });
  }, LEDGER);
  // A browser abandons its first request, whereas React queues the second one.
  await until(() => posts[1] || (ledger.hasTapped && posts[0]?.resourceType() === "fetch"));
  ledger.isHolding = false;
  await until(() => posts[1]?.response());
  await page.getByRole("heading", { name: "Booked" }).waitFor();
  return posts[1];
}

/** @type {(page: Page, seat: string) => Promise<number>} */
async function submit(page, seat) {
  await page.getByRole("textbox").fill(seat);
  const response = page.waitForResponse((it) => it.request().method() === "POST");
  await page.getByRole("button").click();
  return (await response).status();
}

/**
 * Checks what all recipes promise. It leaves a new form open, and the ledger empty.
 * @param {TestContext} t Has the name of the recipe's heading.
 * @param {{ directory: string, form: string, language: string, command: string }} app
 */
async function checkRecipe(t, { directory, form, language, command }) {
  assert(fs.readFileSync(`${directory}/${form}`, "utf8").includes(block(t.name, language)));
  fs.writeFileSync(`${directory}/policy.toml`, block("Forms", "toml") + block(t.name, "toml"));
  const ledger = startLedger(t);
  await start(t, directory, command, APP);
  const gateway = `oncegate dev --nodes 1 --policy policy.toml --upstream ${APP}`;
  await start(t, directory, gateway, "http://127.0.0.1:7201/readyz");
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
  t.after(() => browser.close());

  await doubleTap(await browser.newPage(), APP, ledger);
  assert.equal(ledger.effects, 2, "without the gateway, both taps execute");
  const page = await browser.newPage();
  const duplicate = await doubleTap(page, GATEWAY, ledger);
  const headers = (await duplicate.response()).headers();
  assert.equal(ledger.effects, 1, JSON.stringify(headers));
  assert.equal(headers["idempotent-replayed"], "true", JSON.stringify(headers));

  await page.goto(GATEWAY);
  await submit(page, "7");
  assert.equal(ledger.effects, 2, "a new form executes");
  await page.waitForURL("**/done");
  await page.goto(GATEWAY);
  ledger.effects = 0;
  return { page, ledger, duplicate };
}

/** @type {(page: Page, request: Request) => Promise<void>} */
async function assertRefusedWithNewerCookie(page, request) {
  const response = await page.request.post(request.url(), { form: request.postDataJSON() });
  assert.deepEqual([response.status(), (await response.json()).code], [422, "key-reused"]);
}

test("Next.js", async (t) => {
  const command = "next start --hostname 127.0.0.1 --port 3000";
  const app = { directory: "nextjs", form: "app/page.jsx", language: "jsx", command };
  const { page, ledger, duplicate } = await checkRecipe(t, app);
  assert(duplicate.headers()["next-action"], "React sent the form");

  await page.goto(GATEWAY, { waitUntil: "networkidle" });
  const key = () => page.locator("[name=idempotency_key]").inputValue();
  for (const effects of [1, 2]) {
    const used = await key();
    await submit(page, "stay");
    await until(async () => (await key()) !== used);
    assert.equal(ledger.effects, effects, "each entry of a form that stays executes");
  }
});

test("Laravel", async (t) => {
  const command = "php -q -S 127.0.0.1:3000 index.php";
  const app = { directory: "laravel", form: "form.blade.php", language: "blade", command };
  const { page, ledger, duplicate } = await checkRecipe(t, app);
  await assertRefusedWithNewerCookie(page, duplicate);
  const key = await page.locator("[name=idempotency_key]").inputValue();
  const form = { _token: "expired", idempotency_key: key, seat: "7" };
  assert.equal((await page.request.post(duplicate.url(), { form })).status(), 419);
  assert.deepEqual([await submit(page, "7"), ledger.effects], [302, 1]);
});

test("Rails", async (t) => {
  const command = "puma --environment production --bind tcp://127.0.0.1:3000";
  const app = { directory: "rails", form: "form.html.erb", language: "erb", command };
  const { page, ledger, duplicate } = await checkRecipe(t, app);
  await assertRefusedWithNewerCookie(page, duplicate);
  assert.equal(await submit(page, ""), 422);
  await page.waitForURL("**/reservations");
  assert.deepEqual([await submit(page, "7"), ledger.effects], [303, 1]);
  await page.waitForURL("**/done");
  await checkTurbo(page, ledger);
});

/** @type {(page: Page, ledger: Ledger) => Promise<void>} */
async function checkTurbo(page, ledger) {
  await page.goto(`${GATEWAY}/turbo`);
  await page.addScriptTag({ path: require.resolve("@hotwired/turbo") });
  await page.addScriptTag({ content: block("Rails", "js") });
  const key = () => page.locator("[name=idempotency_key]").inputValue();
  ledger.effects = 0;

  // Equal entries, a validation error and its correction.
  for (const [index, seat] of ["7", "7", "", "8"].entries()) {
    assert.equal(await submit(page, seat), seat ? 200 : 422);
    await page.getByRole("listitem").nth(index).waitFor();
  }
  assert.equal(ledger.effects, 3, "each entry executes");

  const unresolved = await key();
  await page.route("**/reservations", (route) => route.abort(), { times: 1 });
  await Promise.all([page.waitForEvent("requestfailed"), page.getByRole("button").click()]);
  assert.equal(await submit(page, "crash"), 504);
  await page.getByRole("alert").waitFor();
  assert.equal(await submit(page, "crash"), 409);
  await page.getByRole("alert").getByText("For support: 409").waitFor();
  assert.deepEqual([await key(), ledger.effects], [unresolved, 4]);
}
