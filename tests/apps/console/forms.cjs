// Submits a form twice while its first request is running.
//
// usage: node forms.cjs GATEWAY UPSTREAM     (SCREENSHOT names a file for the waiting page)

const assert = require("node:assert/strict");
const { EventEmitter, once } = require("node:events");
const { createServer } = require("node:http");
const { launch, see } = require("./browser.cjs");

const [gateway, upstream] = process.argv.slice(2);
const events = new EventEmitter();
const payments = [];

// The page presses its own button again, because a page that is navigating cannot be automated.
const form = (action) => `<form method="post" action="${action}">
  <input type="hidden" name="key" value="${action}"><button>Pay</button></form>
  <script>fetch("/started").then(() => document.querySelector("button").click())</script>`;

const shop = createServer(async (request, response) => {
  const url = new URL(request.url, "http://shop");
  response.setHeader("content-type", "text/html");
  if (request.method === "POST") {
    const number = payments.push(url.pathname);
    events.emit("started");
    await once(events, "finish");
    response.writeHead(303, { location: `/receipt?number=${number}` }).end();
  } else if (url.pathname === "/started") {
    events.emit("watching");
    await once(events, "started");
    response.end();
  } else if (url.pathname === "/receipt") {
    response.end(`Receipt ${url.searchParams.get("number")}`);
  } else {
    response.end(form(url.searchParams.get("action")));
  }
});

/** Resolves once the browser has abandoned the first submission and sent the second. */
async function submitTwice(page, action) {
  const watching = once(events, "watching");
  await page.goto(`http://${gateway}/form?action=${action}`);
  await watching;
  let posts = 0;
  const second = page.waitForRequest((it) => it.method() === "POST" && ++posts === 2);
  await Promise.all([second, page.evaluate(() => document.querySelector("button").click())]);
}

async function duplicateGetsPageThenReplay(page) {
  await submitTwice(page, "/pay");
  await see(page, "Your request is still being processed");
  if (process.env.SCREENSHOT) await page.screenshot({ path: process.env.SCREENSHOT });
  events.emit("finish");
  while ((await page.reload()).status() !== 200);
  await see(page, "Receipt 1");
}

async function waitingDuplicateGetsTheResult(page) {
  await submitTwice(page, "/pay-and-wait");
  setTimeout(() => events.emit("finish"), 500);
  await see(page, "Receipt 2");
}

async function main() {
  setTimeout(() => assert.fail("the scenario timed out"), 150_000).unref();
  const [host, port] = upstream.split(":");
  await once(shop.listen(Number(port), host), "listening");
  const browser = await launch();
  try {
    const page = await browser.newPage();
    page.setDefaultTimeout(60_000);
    await duplicateGetsPageThenReplay(page);
    await waitingDuplicateGetsTheResult(page);
    assert.deepEqual(payments, ["/pay", "/pay-and-wait"]);
  } finally {
    await browser.close();
    shop.close().closeAllConnections();
  }
}

main();
