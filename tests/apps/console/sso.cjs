// Signs in through the identity provider over TLS: first at a gateway's own API, and then through a
// proxy that ends TLS, changes the Host header and sends each request to the next node.

const assert = require("node:assert/strict");
const { capture, click, follow, logIn, run, see } = require("./browser.cjs");

/** Replaces the page's token with one that has expired, and reloads its data. */
async function expire(page, provider, isRenewable) {
  const token = await (await fetch(`http://${provider}/mint?user=a&groups=&ttl=-60`)).text();
  await page.evaluate(
    ([token, isRenewable]) => {
      sessionStorage.setItem("oncegate.token", token);
      if (!isRenewable) sessionStorage.setItem("oncegate.refresh-token", "revoked");
      dispatchEvent(new Event("visibilitychange"));
    },
    [token, isRenewable],
  );
  return token;
}

run(async (signIn, [provider, gateway, proxy]) => {
  const address = `https://${proxy}`;

  const eve = { provider, user: "eve", groups: ["platform", "team-a"] };
  const viewer = await signIn(`https://${gateway}`, eve);
  await see(viewer, "Requests per second");
  await follow(viewer, "Unfinished");
  await follow(viewer, "key-of-b");
  await see(viewer, "You cannot change records of b");
  const foreign = new URL(viewer.url()).hash;
  await viewer.close();

  const ann = { provider, user: "ann", groups: ["other", "team-a"] };
  const page = await signIn(address, ann, foreign);
  await see(page.getByRole("alert"), "limited to other tenants");
  assert.equal(page.url(), `${address}/console${foreign}`);
  const links = await page.getByRole("navigation").getByRole("link").allInnerTexts();
  assert.deepEqual(links, ["Unfinished", "Records", "Operations", "Audit log"]);
  await follow(page, "Operations");
  await see(page, "Unlisted routes");
  await page.evaluate(() => (location.hash = "#/cluster"));
  await see(page, "key-of-a");
  assert.doesNotMatch(await page.innerText("body"), /key-of-b|out of date/);
  await capture(page, "sso-limited");

  const expired = await expire(page, provider, true);
  while ((await page.evaluate(() => sessionStorage.getItem("oncegate.token"))) === expired)
    await page.waitForTimeout(20);
  await follow(page, "key-of-a");
  await click(page, "Complete…");
  await page.getByRole("textbox", { name: "Body" }).fill("{}");
  await page.getByLabel("Reason").fill("found in the ledger");
  await click(page, "Complete 1 record");
  await see(page, "Completed by sso:ann@example.com");

  // The provider's session outlives the console's, so this sign-in needs no credentials.
  await expire(page, provider, false);
  await see(page, "Your token is no longer valid");
  await capture(page, "sso-expired");
  await click(page, "Sign in with SSO");
  await see(page, "Completed by sso:ann@example.com");

  await click(page, "Sign out");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await logIn(page, { ...ann, groups: ["other"] });
  await see(page.getByRole("alert"), "User ann@example.com has no role");
  await capture(page, "sso-no-role");

  await click(page, "Sign in with SSO");
  await page.getByLabel("User").waitFor();
  await page.goto(`${address}/console?code=planted&state=planted`);
  await see(page.getByRole("alert"), "was not started in this tab");
  await page.getByLabel("Admin token").fill("ops");
  await page.keyboard.press("Enter");
  await see(page, "Completed by sso:ann@example.com");
});
