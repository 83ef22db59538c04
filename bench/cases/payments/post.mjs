/** A JSON client that leaves more of the shared cores to the servers than `fetch` would. */

import { Agent, request } from "node:http";

const agent = new Agent({ keepAlive: true });

/**
 * Rejects unless the status is 200.
 * @param {URL} url
 * @param {string} key
 * @param {object} body
 * @returns {Promise<Record<string, unknown>>}
 */
export async function post(url, key, body) {
  const headers = {
    authorization: "Bearer benchmark",
    "content-type": "application/json",
    "idempotency-key": key,
  };
  /** @type {import("node:http").IncomingMessage} */
  const response = await new Promise((resolve, reject) => {
    request(url, { method: "POST", agent, headers }, resolve)
      .on("error", reject)
      .end(JSON.stringify(body));
  });
  const text = await read(response);
  if (response.statusCode !== 200) throw new Error(`${url}: ${response.statusCode} ${text}`);
  return JSON.parse(text);
}

/**
 * @param {import("node:http").IncomingMessage} message
 * @returns {Promise<string>}
 */
export function read(message) {
  return new Promise((resolve, reject) => {
    let text = "";
    message.setEncoding("utf8").on("data", (chunk) => (text += chunk));
    message.on("end", () => resolve(text)).on("error", reject);
  });
}
