// An operator works through blocked keys, while colleagues, the policy and the nodes change.
//
// POLICY names a policy in which the admin tess has the tenant b. NODES has the process IDs of the
// test's own nodes, of which the first serves the page.

const assert = require("node:assert/strict");
const { readFile } = require("node:fs/promises");
const {
  awaitText,
  call,
  capture,
  check,
  click,
  download,
  follow,
  refresh,
  run,
  search,
  see,
} = require("./browser.cjs");

const [SERVING, ...OTHERS] = process.env.NODES.split(" ").map(Number);

async function release(address, token, key, reason) {
  const [{ record, fence }] = (await call(address, token, `records?key=${key}`)).records;
  const body = { record, fence, reason, verdict: "released", force: true };
  await call(address, token, "records/resolve", body);
}

async function keylessPaymentsAreUnprotected(page) {
  const row = page.getByRole("row", { name: "POST /payments" });
  await awaitText(page, row, /^3 \(\d+\.\d%\)$/);
  await awaitText(page, row, /% unprotected/);
  assert.doesNotMatch(await row.innerText(), /Enforced/);
  await see(row, "Money");
  await check(page, "Unprotected");
  await capture(page, "unprotected");
}

async function inexactInputFindsTheRecord(page) {
  await search(page, "A-1 ");
  await see(page.getByRole("row", { name: "pay-1" }), "/order_id");

  await follow(page, "Unfinished");
  await see(page, "pay-b");
  await page.getByLabel("Operation").fill("/refunds");
  await click(page, "Filter");
  await check(page, "Did you mean");
  await follow(page, "refunds");
  await page.getByRole("heading", { name: "2 records" }).waitFor();
  await follow(page, "Clear");
}

async function bulkDialogNamesOrdersAndRoutes(page) {
  for (const key of ["pay-1", "refund-1"]) await page.getByLabel(`Select ${key}`).check();
  await click(page, "Complete…");
  await check(page, "This one response goes to 2 routes");
  for (const order of ["A-1", "A-3"]) await see(page.getByLabel("Affected records"), order);
  await capture(page, "several-routes");
  await click(page, "Cancel");
  await page.getByLabel("Select refund-1").uncheck();
}

async function lateDecisionNamesTheColleague(page, address) {
  await click(page, "Complete…");
  await page.getByRole("textbox", { name: "Body" }).fill("{}");
  assert.doesNotMatch(await page.innerText("dialog"), /routes/);
  await page.getByLabel("Reason").fill("found");
  await release(address, "bob", "pay-1", "not in the ledger");
  await click(page, "Complete 1 record");
  await see(page.getByRole("dialog"), /released by bob .*not in the ledger.*next retry will run/);
  await click(page, "Cancel");
}

async function longReasonIsApproved(page, address) {
  for (const key of ["refund-1", "refund-2"]) await release(address, "bob", key, "é".repeat(480));
  await refresh(page);
  await page.getByText("Needs approval").nth(1).waitFor();
  for (const key of ["refund-1", "refund-2"]) await page.getByLabel(`Select ${key}`).check();
  await click(page, "Approve…");
  await page.getByLabel("Force the release").check();
  await page.getByLabel("Reason").fill("checked with the bank as well");
  await click(page, "Approve 2 records");
  await see(page, "2 records released");
}

async function auditLogNamesEachKey(page) {
  await page.evaluate(() => (location.hash = "#/audit?action=record.resolve&by=ops"));
  for (const key of ["refund-1", "refund-2"])
    await see(page.getByRole("row", { name: key }), "a · refunds");
  await check(page, "checked with the bank");
  await capture(page, "audit-keys");
  assert.match(await download(page, "Export CSV"), /,"refunds",.*,"refund-2"\n/);
}

async function rowsOfAFormerTenantGo(page, address) {
  await see(page, "pay-2");
  await call(address, "ops", "policy", { policy: await readFile(process.env.POLICY, "utf8") });
  await awaitText(page, page, "No match");
  assert.doesNotMatch(await page.innerText("body"), /pay-2/);
}

async function unseenTrafficIsNotCalledEnforced(page) {
  await follow(page, "Operations");
  await see(page.getByRole("row", { name: "POST /payments" }), "Set to enforce");
  assert.doesNotMatch(await page.innerText("body"), /Enforced/);
}

async function refusedFilterLeavesTheNodeLive(page) {
  await page.evaluate(() => (location.hash = "#/indeterminate?tenant=a"));
  await see(page.getByRole("alert"), "limited to other tenants");
  assert.match(await page.getByRole("banner").innerText(), /Live/);
}

async function unansweredSignInShowsProgressAndFails(page) {
  await click(page, "Sign out");
  const held = [];
  await page.route("**/whoami", (route) => held.push(route));
  await page.getByLabel("Admin token").fill("tess");
  await page.keyboard.press("Enter");
  await see(page, "Signing in to");
  while (held.length === 0) await page.waitForTimeout(20);
  for (const route of held) await route.abort("timedout");
  await see(page.getByRole("alert"), "No response from");
  assert.ok(await page.getByRole("button", { name: "Sign in" }).isEnabled());
}

async function frozenNodeIsStale(page) {
  await follow(page, "Overview");
  await see(page, "3/3 nodes");
  process.kill(SERVING, "SIGSTOP");
  await refresh(page);
  // A request that has timed out would have another text.
  await see(page, "Waiting for");
  await see(page.getByRole("banner"), "Stale");
  assert.doesNotMatch(await page.innerText("body"), /Live|3\/3 nodes/);
  await see(page.getByRole("group", { name: "Node 2" }), "Unknown");
  await capture(page, "frozen");
  process.kill(SERVING, "SIGCONT");
  await see(page.getByRole("banner"), "Live");
}

async function queueWithoutAQuorumIsUnknown(page, address) {
  for (const node of OTHERS) process.kill(node, "SIGKILL");
  await awaitText(page, page.getByRole("navigation", { name: "Pages" }), "Unknown");
  const plot = page.getByRole("slider", { name: "Unfinished" });
  assert.match(await plot.getAttribute("aria-valuetext"), /Requests Unknown$/);
  await capture(page, "no-quorum");

  // The plot keeps its gap after the outage, because the samples have it too.
  const isMarked = (sample) => sample.indeterminate_complete === false;
  while (!(await call(address, "ops", "stats")).samples.some(isMarked))
    await page.waitForTimeout(200);
}

run(async (signIn, [address]) => {
  const page = await signIn(address, "ops", "#/operations");
  await keylessPaymentsAreUnprotected(page);
  await inexactInputFindsTheRecord(page);
  await bulkDialogNamesOrdersAndRoutes(page);
  await lateDecisionNamesTheColleague(page, address);
  await longReasonIsApproved(page, address);
  await auditLogNamesEachKey(page);

  const limited = await signIn(address, "tess", "#/search?q=A-2");
  await rowsOfAFormerTenantGo(limited, address);
  await unseenTrafficIsNotCalledEnforced(limited);
  await refusedFilterLeavesTheNodeLive(limited);
  await unansweredSignInShowsProgressAndFails(limited);
  await limited.close();

  await frozenNodeIsStale(page);
  await queueWithoutAQuorumIsUnknown(page, address);
});
