// Visits every page by keyboard, with markup in the data, and checks each with axe.

const assert = require("node:assert/strict");
const { capture, check, click, follow, run, see } = require("./browser.cjs");

async function operations(page, press) {
  // Real counts expire after a minute, so the order is checked with fixed ones.
  await page.route("**/v1/admin/stats*", async (route) => {
    const json = await (await route.fetch()).json();
    json.operations["POST /idle/29"] = { requests: { executed: 900 }, errors: {} };
    json.operations["POST /idle/28"] = { requests: {}, errors: { "key-reused": 800 } };
    await route.fulfill({ json });
  });
  const links = page.getByRole("region", { name: "Operations" }).getByRole("link");
  await check(page, "key-reused");
  const names = await links.allInnerTexts();
  assert.deepEqual([names.length, names[0], names[1]], [25, "POST /idle/29", "POST /idle/28"]);
  await page.unrouteAll({ behavior: "wait" });
  await click(page, "Show more");
  assert.equal(await links.count(), 34);
  await press("f");
  await page.keyboard.insertText("SHADOW /refunds");
  assert.deepEqual(await links.allInnerTexts(), ["<img src=x> refunds"]);
  await press("Tab", "j", "Enter");
  await check(page, /would execute|could not be checked/);
  await page.goBack();
  await see(page, /^1 operation$/);
}

/** Shows the cluster page with a broken link, which a single node cannot have. */
async function network(page, press) {
  await page.route("**/v1/admin/cluster", async (route) => {
    const json = await (await route.fetch()).json();
    json.network = {
      round_trips: [
        { from: "ap", to: "eu", round_trip_ms: 120 },
        { from: "eu", to: "us", round_trip_ms: null },
      ],
      troubled_links: [{ nodes: [1, 2], state: "broken", round_trip_ms: null }],
    };
    json.shards[0].leader_reason = "broken_link";
    await route.fulfill({ json });
  });
  await check(page, "and node 2 is broken");
  await see(page.getByRole("region", { name: "Round trips" }), "120 ms");
  await see(page.getByRole("region", { name: "Shards" }), "Avoids a broken link");
  await see(page.getByRole("group", { name: "Node 1" }), "Broken link");
  await press("1");
  await see(page, "Degraded");
  await page.unrouteAll({ behavior: "wait" });
}

run(async (signIn, [address]) => {
  const page = await signIn(address, "wrong");
  const press = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  await check(page, "Invalid admin token");
  await page.getByLabel("Admin token").fill("ops");
  await press("Enter");
  await check(page, "Requests per second");
  // Every time of day names its zone. The end of an address and its port is no time.
  const zoneless = /(?<![\d.])\d\d:\d\d(?![:.\d]* UTC)/;
  assert.doesNotMatch(await page.getByRole("main").innerText(), zoneless);
  await press("4");
  await operations(page, press);
  await page.emulateMedia({ colorScheme: "dark" });
  await press("8");
  await check(page, "Execution slots");
  await see(page.getByRole("region", { name: "Storage", exact: true }), "Node 1");
  await press("5");
  await check(page, "Traffic sources");
  await network(page, press);
  await press("2");
  await check(page, '<img src=x>"\\u{202e}\\u{9b}');

  await page.context().setOffline(true);
  await see(page, "The data below is out of date");
  await page.context().setOffline(false);
  await page.getByRole("alert").waitFor({ state: "detached" });

  await press("j", "x", "r");
  await page.keyboard.insertText("too early");
  await press("Enter");
  await check(page, "request may still be executing until");
  await see(page.getByRole("alert"), "1 record failed");
  await press("Escape");
  await page.locator("dialog").waitFor({ state: "detached" });

  await press("j", "x", "c");
  await see(page, "orders usually answers 200");
  await page.getByLabel("Reason").fill("<img src=x>");
  await page.getByRole("textbox", { name: "Body" }).fill('{"note":"{{/long}}"}');
  await click(page, "Complete 2 records");
  await see(page.getByRole("alert"), "has no exact value for {{/long}}");
  await page
    .getByRole("textbox", { name: "Body" })
    .fill('{"id":12345678901234567891,"note":"{{/note}}"}');
  await click(page, "Complete 2 records");
  await see(page, "Nothing to resolve");

  await press("3");
  await see(page.getByRole("region", { name: "Recent records" }), "k1");
  await check(page, "/organizers/organizers");
  await press("f");
  for (const value of ["a", "orders", "k1"]) {
    await page.keyboard.insertText(value);
    await press("Tab");
  }
  await press("Enter");
  await check(page, "12345678901234567891");
  await press("6");
  await check(page, "record.resolve");
  await follow(page, "Advice");
  await check(page, "PUT /messages/{id}");
  await see(page.getByRole("row", { name: "POST /typo" }), "attention");
  await capture(page, "advice");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await click(page, "Copy the lines");
  await see(page, "Copied");
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /\nanswer_within = /);
  await follow(page, "Read in the manual");
  await check(page, "Declines and validation errors");
  await capture(page, "manual");
  await click(page, "Sign out");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});
