// Runs a scenario in headless Chromium. Script errors, CSP violations and requests to other
// origins fail it.

const assert = require("node:assert/strict");
const { readFile } = require("node:fs/promises");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

exports.launch = () => chromium.launch({ executablePath: process.env.CHROMIUM, args: FLAGS });

exports.run = async (scenario) => {
  const browser = await exports.launch();
  const faults = [];
  // A script that fails to load leaves a blank page, and no other trace.
  const failed = [];
  let page;
  /**
   * Opens the console in a new browser profile, and returns the page. `credential` is an admin
   * token, or `{ provider, user, groups }` for the provider in tests/apps/oidc. `address` starts
   * with https:// if it has TLS, whose certificate the test has signed itself.
   */
  async function signIn(address, credential, hash = "") {
    const hasTls = address.startsWith("https://");
    const origin = hasTls ? address : `http://${address}`;
    const hosts = [new URL(origin).host, credential.provider];
    page = await browser.newPage({ reducedMotion: "reduce", ignoreHTTPSErrors: hasTls });
    page.setDefaultTimeout(60_000);
    page.on("pageerror", (error) => faults.push(error.stack));
    page.on("console", (it) => /Content Security Policy/.test(it.text()) && faults.push(it.text()));
    page.on("request", (it) => hosts.includes(new URL(it.url()).host) || faults.push(it.url()));
    page.on("requestfailed", (it) => failed.push(`${it.url()}: ${it.failure()?.errorText}`));
    await page.goto(`${origin}/console${hash}`);
    if (credential.provider) await exports.logIn(page, credential);
    else {
      await page.getByLabel("Admin token").fill(credential);
      await page.keyboard.press("Enter");
    }
    return page;
  }
  try {
    await scenario(signIn, process.argv.slice(2));
    assert.deepEqual(faults, []);
  } catch (error) {
    process.exitCode = 1;
    console.error(error, faults, failed, page?.isClosed() || (await page?.innerText("body")));
  } finally {
    await browser.close();
  }
};

exports.see = (scope, text) => scope.getByText(text).first().waitFor();
exports.click = (page, name) => page.getByRole("button", { name }).click();
exports.follow = (page, name) => page.getByRole("link", { name }).first().click();

/** Calls the admin API. */
exports.call = async (address, token, path, body) => {
  const response = await fetch(`http://${address}/v1/admin/${path}`, {
    method: body ? "POST" : "GET",
    headers: { authorization: `Bearer ${token}` },
    body: JSON.stringify(body),
  });
  const document = await response.json();
  assert.ok(response.ok, document.detail);
  return document;
};

/** Clicks a button that saves a file, and returns the file's text. */
exports.download = async (page, button) => {
  const [file] = await Promise.all([page.waitForEvent("download"), exports.click(page, button)]);
  return readFile(await file.path(), "utf8");
};

/** Uses the search box by keyboard. */
exports.search = async (page, text) => {
  await page.getByRole("main").focus();
  await page.keyboard.press("/");
  await page.keyboard.insertText(text);
  await page.keyboard.press("Enter");
};

/** Waits for `text`, then checks that the page is accessible, fits and shows its data as text. */
exports.check = async (page, text) => {
  await exports.see(page, text);
  assert.equal(await page.locator("img[src=x]").count(), 0);
  assert.doesNotMatch(await page.innerText("body"), /[\u009b\u202e]/);
  // Tables are meant to scroll only in a narrow window.
  if (page.viewportSize().width >= 1280) {
    const clipped = await page
      .locator(".scroll")
      .evaluateAll((all) => all.filter((it) => it.scrollWidth > it.clientWidth).length);
    assert.equal(clipped, 0, "a table is wider than its card");
  }
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() =>
    window.axe.run({ preload: false, resultTypes: ["violations"] }),
  );
  assert.deepEqual(
    violations.map((it) => `${it.id}: ${it.nodes[0].html}`),
    [],
  );
};

/** Goes from the console's sign-in form through the provider's. */
exports.logIn = async (page, { user, groups }) => {
  await exports.click(page, "Sign in with SSO");
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Groups").fill(groups.join(","));
  await exports.click(page, "Continue");
};

/** Saves a screenshot if SCREENSHOTS names a directory. */
exports.capture = async (page, name) => {
  if (process.env.SCREENSHOTS)
    await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });
};

/** Spares the wait for the next refresh. */
exports.refresh = (page) => page.evaluate(() => dispatchEvent(new Event("visibilitychange")));

/** Refreshes the page until it has `text`, which depends on statistics or on a new policy. */
exports.awaitText = async (page, scope, text) => {
  const appeared = exports.see(scope, text).then(() => true);
  while (!(await Promise.race([appeared, page.waitForTimeout(2000)]))) await exports.refresh(page);
};
