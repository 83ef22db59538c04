// An operator completes two held keys, of which only "shared" may be a stranger's.

const assert = require("node:assert/strict");
const { check, click, follow, run, see } = require("./browser.cjs");

const NOTICE = "Only the status will be stored";

async function openCompletion(page, key) {
  await follow(page, key);
  await see(page.getByRole("heading"), key);
  await click(page, "Complete…");
  await page.getByLabel("Body").fill("{}");
  await page.getByLabel("Reason").fill("found at the provider");
}

run(async (signIn, [address]) => {
  let page = await signIn(address, "ops", "#/indeterminate");
  await openCompletion(page, "shared");
  await check(page, "A stranger may have sent 1 key first");
  assert.equal(await page.getByText(NOTICE).count(), 1);
  await click(page, "Complete 1 record");
  await page.getByRole("dialog").waitFor({ state: "detached" });

  page = await signIn(address, "ops", "#/indeterminate");
  await openCompletion(page, "private");
  assert.equal(await page.getByText(NOTICE).count(), 0);
  await click(page, "Complete 1 record");
  await page.getByRole("dialog").waitFor({ state: "detached" });
});
