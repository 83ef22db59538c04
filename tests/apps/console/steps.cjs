// Repairs the orders of shop.py. No client retries.

const assert = require("node:assert/strict");
const { capture, check, click, follow, run, search, see } = require("./browser.cjs");

const ORDERS = ["bug-1", "bug-2", "lost-1", "replayed-1", "sent-1"];

async function confirm(page, button) {
  await page.getByLabel("Reason").fill("checked with the provider");
  await click(page.getByRole("dialog"), button);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function open(page, key) {
  await page.goto(`${page.url().split("#")[0]}#/record?tenant=a&operation=orders&key=${key}`);
  await page.getByRole("heading", { name: key }).waitFor();
}

async function decide(ops) {
  await open(ops, "sent-1");
  await check(ops, "Blocked on receipt, with 2 steps already done");
  await see(ops, "is not safe to repeat");
  await capture(ops, "blocked");
  await click(ops, "It happened…");
  await ops.getByLabel("Result, as JSON").fill('{"id": 9007199254740993}');
  await confirm(ops, "Record the result");
  for (const key of ["lost-1", "replayed-1"]) {
    await open(ops, key);
    await click(ops, "It did not…");
    if (key === "replayed-1") await ops.getByLabel("new provider key").check();
    await ops.getByLabel("has ended").check();
    await capture(ops, key);
    await confirm(ops, "Run the step again");
  }
  await check(ops, /Attempts \d+ to \d+/);
}

run(async (signIn, [api, gateway, shop]) => {
  const post = (key) =>
    fetch(`http://${gateway}/orders`, {
      method: "POST",
      headers: { authorization: "Bearer secret of a", "idempotency-key": key },
    });
  for (const response of await Promise.all(ORDERS.map(post))) assert.ok(!response.ok);

  const ops = await signIn(api, "ops");
  await check(ops, "2 for an operator");
  await see(ops, "KeyError");
  await capture(ops, "overview");
  await follow(ops, "Unfinished");
  await ops.getByRole("heading", { name: "5 records" }).waitFor();
  await capture(ops, "failing");
  for (const key of ["replayed-1", "bug-1", "bug-2"]) {
    await open(ops, key);
    await click(ops, "Pause…");
    await confirm(ops, "Pause 1 record");
    await see(ops, "Paused by ops");
  }
  await capture(ops, "paused");
  await follow(ops, "Unfinished");
  await check(ops, "2 partly done, 2 paused");
  await capture(ops, "queue");
  await fetch(`http://${shop}/fix`, { method: "POST" });
  await click(ops.getByRole("row", { name: "KeyError" }), "Resume all…");
  await confirm(ops, "Resume 2 records");
  await decide(ops);
  await ops.close();

  const bob = await signIn(api, "bob", "#/indeterminate");
  await bob.getByRole("heading", { name: "3 records" }).waitFor();
  await bob.getByLabel("Select all").check();
  await click(bob, "Approve…");
  await see(bob, 'receipt happened, with the result {"id": 9007199254740993}');
  await capture(bob, "approve");
  await confirm(bob, "Approve 3 records");
  for (const key of ORDERS) {
    await open(bob, key);
    await see(bob, "Stored response");
  }
  await see(bob, '{"receipt":{"id":9007199254740993}}');

  const { charges, receipts } = await (await fetch(`http://${shop}/effects`)).json();
  assert.deepEqual([Object.values(charges).sort(), receipts.sort()], [ORDERS, ORDERS]);
  const newKey = Object.keys(charges).find((key) => charges[key] === "replayed-1");
  await search(bob, newKey);
  await follow(bob, newKey);
  await see(bob, "Decided by bob");
  await capture(bob, "completed");
});
