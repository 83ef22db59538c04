// usage: node client.mjs URL KEY
//
// Makes one call through the fetch wrapper, and prints its status or the name of its error.

import { idempotentFetch } from "./fetch.mjs";

const [url, key] = process.argv.slice(2);
const headers = {
  authorization: "Bearer dev",
  "content-type": "application/json",
  "idempotency-key": key,
};
const call = idempotentFetch({ deadlineMs: 10_000 })(url, { method: "POST", headers, body: "{}" });
console.log(await call.then(({ status }) => status).catch(({ name }) => name));
