// The operator bob decides keys that a lookup has found, or that his colleague ops has touched.

const assert = require("node:assert/strict");
const { call, check, click, follow, run, search, see } = require("./browser.cjs");

async function recordOf(address, key) {
  return (await call(address, "ops", `records?key=${key}`)).records[0];
}

async function open(page, address, key) {
  const { record } = await recordOf(address, key);
  await page.evaluate((id) => (location.hash = `#/record?record=${id}`), record);
  await page.getByRole("heading", { name: key, exact: true }).waitFor();
}

async function requestRelease(address, key, force, reason) {
  const { record, fence } = await recordOf(address, key);
  await call(address, "ops", "records/resolve", {
    record,
    fence,
    force,
    reason,
    verdict: "released",
  });
}

async function submit(page, button) {
  await page.getByLabel("Reason").fill("checked");
  await click(page, button);
}

async function hitHasOneMessage(page, address) {
  const message = "A lookup has found a charge for this order";
  await open(page, address, "charged");
  await check(page, message);
  assert.equal(await page.locator("main .notice").count(), 1);
  assert.doesNotMatch(await page.innerText("main"), /neither found nor not found|Wait for/);
  await see(page.locator(".timeline"), "Found by a lookup");

  await click(page, "Release anyway…");
  await see(page.getByRole("dialog"), message);
  await click(page, "Cancel");
}

async function completionWithoutABodySaysWhatARetryGets(page) {
  await search(page, "settled");
  await see(page.getByRole("row", { name: "settled" }), "A retry gets 409");
  assert.doesNotMatch(await page.innerText("main"), /Responded/);
}

async function approverMustForceToo(page, address) {
  await requestRelease(address, "forced", true, "not on the statement");
  await open(page, address, "forced");
  await click(page, "Approve…");
  await check(page, "may still be executing");
  await submit(page, "Approve 1 record");
  assert.equal(await page.locator("dialog input[type=checkbox]:invalid").count(), 1);

  await page.getByLabel("Force the release").check();
  await click(page, "Approve 1 record");
  await see(page, "Released by bob (forced)");
}

async function unforcedRequestLeadsToARejectionOfThatRequestAlone(page, address) {
  await requestRelease(address, "unforced", false, "the first");
  await open(page, address, "unforced");
  await click(page, "Approve…");
  await submit(page, "Approve 1 record");
  const dialog = page.getByRole("dialog");
  await see(dialog, "request a forced release");
  assert.doesNotMatch(await dialog.innerText(), /--force/);
  await dialog.getByRole("button", { name: "Reject…" }).click();
  await see(dialog, "This removes the request");

  const { record } = await recordOf(address, "unforced");
  await call(address, "ops", "records/reject", { record, reason: "withdrawn" });
  // A new request has to wait for a few seconds.
  while (await requestRelease(address, "unforced", true, "the second").catch(() => true))
    await page.waitForTimeout(500);
  await submit(page, "Reject 1 record");
  await see(dialog, "1 record failed");
  assert.equal((await recordOf(address, "unforced")).pending_approval.reason, "the second");
  await click(page, "Cancel");
}

async function openReleaseLeadsToTheColleaguesRequest(page, address) {
  await open(page, address, "raced");
  await click(page, "Release…");
  await page.getByLabel("Force the release").check();
  await requestRelease(address, "raced", true, "asked first");
  await submit(page, "Release 1 record");
  const dialog = page.getByRole("dialog");
  await see(dialog, "ops has just requested");
  assert.doesNotMatch(await dialog.innerText(), /--approve/);

  await dialog.getByRole("button", { name: "Approve…" }).click();
  await see(dialog, "ops requests approval to force-release: asked first");
  await click(page, "Cancel");
}

async function bulkReleaseForcesOnlyTheEarlyKey(page, address) {
  await follow(page, "Unfinished");
  for (const key of ["early", "drained"]) await page.getByLabel(`Select ${key}`).check();
  await click(page, "Release…");
  assert.equal(await page.getByRole("list", { name: "Early requests" }).innerText(), "early");
  await page.getByLabel("Force the release").check();
  await submit(page, "Release 2 records");
  await see(page, "2 records released");

  const { entries } = await call(address, "ops", "audit?verdict=released&limit=2");
  const forced = Object.fromEntries(entries.map((it) => [it.key, it.details.force]));
  assert.deepEqual(forced, { early: true, drained: false });
}

run(async (signIn, [address]) => {
  const page = await signIn(address, "bob");
  await see(page, "for an operator");
  await hitHasOneMessage(page, address);
  await completionWithoutABodySaysWhatARetryGets(page);
  await approverMustForceToo(page, address);
  await unforcedRequestLeadsToARejectionOfThatRequestAlone(page, address);
  await openReleaseLeadsToTheColleaguesRequest(page, address);
  await bulkReleaseForcesOnlyTheEarlyKey(page, address);
});
