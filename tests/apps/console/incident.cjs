// Resolves what the reconciler left: payments 80 to 89 executed, and 90 to 99 did not.

const assert = require("node:assert/strict");
const { click, follow, run, see } = require("./browser.cjs");

// An election can fail some changes, so retry as an operator would. Later steps check the result.
async function confirm(page, button, reason) {
  await page.getByLabel("Reason").fill(reason);
  await click(page, button);
  for (let retries = 0; retries < 3; retries++) {
    await page.locator("dialog button:disabled").waitFor({ state: "detached" });
    if (!(await page.getByRole("dialog").isVisible())) return;
    await page.getByLabel("Reason").press("Enter");
  }
  await page.keyboard.press("Escape");
}

const queueHas = (page, name) => page.getByRole("heading", { name, exact: true }).waitFor();

run(async (signIn, [second, third]) => {
  const viewer = await signIn(second, "vic");
  await see(viewer.getByRole("group", { name: "Node 1" }), "Unreachable");
  await follow(viewer, "Unfinished");
  await queueHas(viewer, "20 records");
  await see(viewer.getByRole("row", { name: "pay-80" }), "order-80");
  assert.equal(await viewer.getByRole("checkbox").count(), 0);
  await follow(viewer, "pay-80");
  await see(viewer, "Became indeterminate");
  await see(viewer, "POST /payments");
  await see(viewer, "Viewers cannot change records");
  assert.equal(await viewer.getByRole("button", { name: /Complete|Release/ }).count(), 0);
  await viewer.close();

  const ann = await signIn(second, "ann");
  await follow(ann, "Unfinished");
  await follow(ann, "pay-80");
  await see(ann, "Became indeterminate");
  await click(ann, "Complete…");
  await ann.getByRole("textbox", { name: "Body" }).fill('{"order_id":"order-80","status":"paid"}');
  await confirm(ann, "Complete 1 record", "on the bank statement");
  await see(ann, "Completed by ann");

  await follow(ann, "Unfinished");
  for (let n = 81; n < 90; n++) await ann.getByLabel(`Select pay-${n}`).check();
  await click(ann, "Complete…");
  await ann
    .getByRole("textbox", { name: "Body" })
    .fill('{"order_id":"{{/order_id}}","status":"paid"}');
  await confirm(ann, "Complete 9 records", "on the bank statement");
  await queueHas(ann, "10 records");

  await ann.getByText("May be pending").nth(9).waitFor();
  await ann.getByLabel("Select all").check();
  await click(ann, "Release anyway…");
  await see(ann.getByRole("list", { name: "May be pending" }), "pay-99");
  await ann.getByLabel("may pay twice").check();
  await confirm(ann, "Release 10 records", "not on the statement");
  await ann.getByText("Needs approval").nth(9).waitFor();
  assert.ok(await ann.getByRole("button", { name: "Approve…" }).isDisabled());
  await ann.close();

  const bob = await signIn(third, "bob");
  await follow(bob, "Unfinished");
  await bob.getByLabel("Select all").check();
  await click(bob, "Approve…");
  await see(bob, "ann requests approval to force-release: not on the statement");
  await bob.getByLabel("may pay twice").check();
  await confirm(bob, "Approve 10 records", "confirmed by the bank");
  await see(bob.getByRole("main"), "Nothing to resolve");
});
