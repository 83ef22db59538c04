// An auditor reads the decision of search.cjs, and a user of another tenant sees none of it.

const assert = require("node:assert/strict");
const { capture, check, click, download, follow, run, search, see } = require("./browser.cjs");

const REASON = '=1+1 <img src=x> "settled";=2';

run(async (signIn, [provider, address]) => {
  const page = await signIn(address, { provider, user: "eve", groups: ["auditors"] }, "#/cluster");
  await see(page.getByRole("group", { name: "Node 1" }), "Unreachable");
  await check(page, "Not configured");
  await page.getByRole("row", { name: /^Node 2 \d+\.\d+.* [KMGT]iB/ }).waitFor();

  await follow(page, "Audit log");
  await page.getByLabel("Action").fill("record.resolve");
  await page.getByLabel("From (UTC)").fill("2020-01-01T00:00");
  await click(page, "Filter");
  await page.getByRole("link", { name: "Clear" }).waitFor();
  await check(page, REASON);
  await capture(page, "audit");
  const entry = JSON.parse(await download(page, "Export NDJSON"));
  assert.deepEqual([entry.by, entry.reason], ["sso:ann@example.com", REASON]);
  const csv = await download(page, "Export CSV");
  assert.ok(csv.includes(`,"'=1+1 <img src=x> ""settled"";'=2",`), csv);
  await page.getByRole("row", { name: "sso:ann@example.com" }).getByRole("link").click();
  await see(page, "4712");
  const record = new URL(page.url()).hash;
  await page.close();

  const bob = await signIn(address, { provider, user: "bob", groups: ["team-b"] }, record);
  await see(bob.getByRole("alert"), "limited to other tenants");
  await search(bob, "9000");
  await see(bob, "It found 1 record");
  for (const order of ["4711", "4712"]) {
    await search(bob, order);
    await see(bob, `Results for ${order}`);
    await see(bob, "No match");
  }
  await follow(bob, "Audit log");
  await see(bob, "No entries");
  assert.equal(await download(bob, "Export NDJSON"), "");
});
