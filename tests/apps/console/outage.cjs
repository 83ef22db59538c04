// The API's port is closed. Keyed payments have failed on node 1, and keyless ones on node 2, which
// has then restarted. No further request comes.

const assert = require("node:assert/strict");
const { awaitText, capture, check, follow, run, see } = require("./browser.cjs");

async function outageIsAtTheTop(page) {
  await awaitText(page, page, "Payments have stopped on POST /keyed");
  assert.match(await page.getByRole("alert").first().innerText(), /Why: requests are not sent/);
  await check(page, "Payments have stopped");
  await capture(page, "payments-stopped");
}

async function untriedApiIsNoAlarm(page) {
  await awaitText(page, page, /was unreachable when node 1 .*last tried it\. Last seen/);
  assert.doesNotMatch(await page.innerText("body"), /The API is unreachable|Unhealthy/);
}

async function failedKeylessPaymentsOutliveTheirNode(page) {
  await follow(page, "Operations");
  await see(page.getByRole("row", { name: "POST /keyless" }), /^100(\.0)?% unprotected/);
  await see(page, "these figures may be incomplete");
  await see(page.getByRole("row", { name: "POST /keyed" }), "Set to enforce");
  await see(page.getByRole("row", { name: "POST /keyed" }), "Payments stopped");
}

async function completeFiguresShowEnforcement(page) {
  await page.route("**/admin/stats*", async (route) => {
    const stats = await (await route.fetch()).json();
    await route.fulfill({ json: { ...stats, operations_complete: true } });
  });
  await awaitText(page, page.getByRole("row", { name: "POST /keyed" }), "Enforced");
  assert.doesNotMatch(await page.innerText("body"), /may be incomplete/);
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

run(async (signIn, [address]) => {
  const page = await signIn(address, "ops");
  await outageIsAtTheTop(page);
  await untriedApiIsNoAlarm(page);
  await failedKeylessPaymentsOutliveTheirNode(page);
  await completeFiguresShowEnforcement(page);
});
