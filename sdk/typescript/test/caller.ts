// Makes the calls of test_callers.py, one for each line, with a library or in Chromium.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import * as wrapper from "oncegate/fetch";
import { chromium } from "playwright-core";

interface Command {
  url: string;
  method: string;
  headers: Record<string, string>;
  body?: "form" | "stream" | "request";
  deadline?: number;
  timeout?: number;
  header?: string;
  /** The call is aborted when this URL responds. */
  abort?: string;
  /** The credential that the option `refresh` returns. */
  refreshed?: string;
  /** The path that the option `isSignIn` accepts. */
  signIn?: string;
}

/** Chromium gets only this function's text, and has its own `wrapper`. */
async function call(command: Command, library?: typeof fetch): Promise<object> {
  const { url, method, headers, header, deadline = 60, timeout = 60 } = command;
  const options = { header, deadlineMs: deadline * 1000, attemptTimeoutMs: timeout * 1000 };
  const authorization = command.refreshed;
  const refresh = authorization ? async () => ({ authorization }) : undefined;
  const { signIn } = command;
  const isSignIn = signIn ? (page: Response) => page.url.endsWith(signIn) : undefined;
  const send = library ?? wrapper.idempotentFetch({ ...options, refresh, isSignIn });
  const [form, file] = [new FormData(), new Blob(["order é"])];
  form.set("invoice", file);
  const bodies = { form, stream: file.stream(), request: form, text: "order é" };
  const controller = new AbortController();
  if (command.abort) void fetch(command.abort).then(() => controller.abort());
  const init = { method, headers, body: bodies[command.body ?? "text"], signal: controller.signal };
  try {
    const isRequest = command.body === "request";
    const response = await (isRequest ? send(new Request(url, init)) : send(url, init));
    if (response.headers.get("content-type") === "text/event-stream") {
      await response.body?.cancel();
      return { status: response.status };
    }
    globalThis.gc?.();
    await new Promise((resolve) => setTimeout(resolve));
    return { status: response.status, text: await response.text() };
  } catch (error) {
    if (!(error instanceof wrapper.OutcomeUnknownError)) return { error: String(error) };
    return { unknown: error.key, status: error.lastResponse?.status ?? null };
  }
}

async function inChromium(origin: string): Promise<typeof call> {
  const executablePath = process.env.CHROMIUM;
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu"] });
  process.stdin.on("end", () => void browser.close());
  const page = await browser.newPage();
  await page.goto(origin);
  const source = readFileSync(createRequire(import.meta.url).resolve("oncegate/fetch"), "utf8");
  await page.addScriptTag({ content: `var wrapper = {}; ((exports) => {${source}})(wrapper);` });
  return (command) => page.evaluate(call, command);
}

async function fromGuide(name: string, path: string): Promise<typeof call> {
  const { axiosOnce, kyOnce, newPayment } = await import(path);
  const libraries: Record<string, typeof fetch> = {
    ky: (url, init) => kyOnce(url, { ...init, throwHttpErrors: false }),
    clicks: async (url, init) => {
      const click = newPayment(url, { order: 1 }, init?.headers);
      const [first, second] = await Promise.all([click(), click()]);
      return new Response(`${await first.text()}, ${await second.text()}`, second);
    },
    axios: (url, init) =>
      axiosOnce({ url, ...init, data: init?.body, validateStatus: null }).then(
        ({ data, status }: { data: string; status: number }) => new Response(data, { status }),
        (error: Error) => Promise.reject(error.cause ?? error),
      ),
  };
  return (command) => call(command, libraries[name]);
}

const [name, origin, guide] = process.argv.slice(2);
const run = await (name === "chromium" ? inChromium(origin) : fromGuide(name, guide));
for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await run(JSON.parse(line))));
}
