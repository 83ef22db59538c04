// An operator completes two held keys, of which only "shared" may be a stranger's.

const assert = require("node:assert/strict");
const { check, click, follow, run, see } = require("./browser.cjs");

const ACKNOWLEDGEMENT = "I know that the owner sent it first";

async function openCompletion(page, key) {
  await follow(page, key);
  await see(page.getByRole("heading"), key);
  await click(page, "Complete…");
  await page.getByLabel("Body").fill("{}");
  await page.getByLabel("Reason").fill("found at the provider");
}

run(async (signIn, [address]) => {
  let page = await signIn(address, "ops", "#/indeterminate");
  let completions = 0;
  page.on("request", (it) => (completions += Number(it.url().endsWith("/resolve"))));
  await openCompletion(page, "shared");
  await check(page, "A stranger may have sent 1 key first");
  await click(page, "Complete 1 record");
  assert.ok(await page.getByLabel(ACKNOWLEDGEMENT).evaluate((it) => it.validity.valueMissing));
  assert.equal(completions, 0);
  await page.getByLabel(ACKNOWLEDGEMENT).check();
  await click(page, "Complete 1 record");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(completions, 1);

  page = await signIn(address, "ops", "#/indeterminate");
  await openCompletion(page, "private");
  assert.equal(await page.getByLabel(ACKNOWLEDGEMENT).count(), 0);
  await click(page, "Complete 1 record");
  await page.getByRole("dialog").waitFor({ state: "detached" });
});
