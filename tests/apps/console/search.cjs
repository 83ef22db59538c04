// A support agent finds a completed order, and resolves one that the API reports as pending.

const assert = require("node:assert/strict");
const { capture, check, click, follow, run, search, see } = require("./browser.cjs");

const MARKUP = "<img src=x>&q=#1";

/** A search whose responses are empty until the seventh. */
async function longSearchAsksBeforeItContinues(page) {
  let requests = 0;
  await page.route(/\/records\?q=/, (route) => {
    const url = route
      .request()
      .url()
      .replace(/&after=\w+/, "");
    return ++requests < 7
      ? route.fulfill({ json: { records: [], next: "more" } })
      : route.continue({ url });
  });
  await search(page, "4711");
  await see(page, "The search is not finished");
  assert.equal(requests, 5);
  assert.doesNotMatch(await page.innerText("main"), /No match/);
  await click(page, "Search further");
  await see(page, "It found 1 record");
  await page.unrouteAll({ behavior: "wait" });
}

/** The page shows the record as it was before the API's answer. */
async function releaseFromAnOutdatedPageIsRefused(page) {
  await page.route(/\/record\?/, async (route) => {
    const json = await (await route.fetch()).json();
    await route.fulfill({ json: { ...json, reconciler: { lookups: 0, may_be_pending: false } } });
  });
  await page.reload();
  await click(page, "Release…");
  await page.unrouteAll({ behavior: "wait" });
  await page.getByLabel("Reason").fill("looks untouched");
  await click(page, "Release 1 record");
  await see(page.getByRole("dialog"), "may still be pending. A release could pay twice. Close");
  await click(page, "Cancel");
}

async function queueFitsALaptopScreen(page) {
  await page.setViewportSize({ width: 1280, height: 800 });
  await capture(page, "queue-1280");
  for (const element of [page.getByText("May be pending"), page.getByRole("table")]) {
    const { x, width } = await element.boundingBox();
    assert.ok(x + width <= 1280, `${element} ends at ${x + width} px`);
  }
}

run(async (signIn, [provider, address]) => {
  const page = await signIn(address, { provider, user: "ann", groups: ["team-a"] });
  await see(page, "Unfinished requests");
  await see(page.getByRole("row", { name: "4712" }), "May be pending");
  await queueFitsALaptopScreen(page);

  await longSearchAsksBeforeItContinues(page);
  assert.equal(new URL(page.url()).hash, "#/search?q=4711");
  await page.reload();
  await check(page, "The search is finished");
  const row = await page.getByRole("row", { name: "4711" }).innerText();
  for (const text of ["/order_id", "completed", "Responded 201", "orders", "<img/src=x>key"])
    assert.ok(row.includes(text), row);
  await capture(page, "search");

  await search(page, MARKUP);
  await see(page.getByRole("heading"), `Results for ${MARKUP}`);
  await check(page, "It found 2 records");
  await search(page, "47");
  await see(page, "No match");

  await search(page, "4712");
  await follow(page, "4712");
  await check(page, "A release could pay twice");
  await see(page, "as for a pending payment");
  for (const text of ["Next try", "/status: pending", "Attempt 1"]) await see(page, text);
  await click(page, "Look up now");
  await see(page, "Inconclusive: the response");
  await capture(page, "pending");

  await releaseFromAnOutdatedPageIsRefused(page);
  await click(page, "Release anyway…");
  await page.getByLabel("Reason").fill("not acknowledged");
  await click(page, "Release 1 record");
  assert.equal(await page.locator("dialog input[type=checkbox]:invalid").count(), 1);
  await check(page, "this release may pay twice");
  await click(page, "Cancel");

  await click(page, "Complete…");
  await page.getByRole("textbox", { name: "Body" }).fill('{"order_id":"{{/order_id}}"}');
  await page.getByLabel("Reason").fill('=1+1 <img src=x> "settled";=2');
  await click(page, "Complete 1 record");
  await see(page, "record.resolve by sso:ann@example.com");
  for (const text of ["Became indeterminate", "Connection reset", "/order_id", "Inconclusive"])
    await see(page, text);
  await check(page, "Completed by sso:ann@example.com");
  await capture(page, "resolved");
});
