// Calls connect_server.cjs through a gateway in every protocol. usage: connect_client.cjs URL API_KEY http|http2
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { Code, ConnectError, createClient } = require("@connectrpc/connect");
const node = require("@connectrpc/connect-node");
const Payments = require("./service.cjs");

const [baseUrl, apiKey, upstream] = process.argv.slice(2);

async function call(client, method, key, value) {
  const result = { messages: [] };
  const options = {
    headers: { authorization: `Bearer ${apiKey}`, "idempotency-key": key },
    timeoutMs: 60_000,
    onTrailer: (trailers) => (result.receipt = trailers.get("receipt")),
  };
  try {
    const response = client[method]({ value }, options);
    for await (const message of method === "charge" ? [response] : response) result.messages.push(message.value);
    return result;
  } catch (error) {
    if (!(error instanceof ConnectError)) throw error;
    const [receipt, pushback] = ["receipt", "grpc-retry-pushback-ms"].map((name) => error.metadata.get(name));
    return { code: Code[error.code], message: error.rawMessage.split(":")[0], receipt, pushback };
  }
}

async function check(client, method) {
  const twice = async (value, retried = value) => {
    const key = randomUUID();
    const results = [await call(client, method, key, value), await call(client, method, key, retried)];
    return [...results, Number((await client.count({ value: key })).value)];
  };
  const error = (code) => ({ code, message: "déclinée", receipt: "r1", pushback: null });
  const problem = (code, message, pushback) => ({ code, message, receipt: null, pushback });

  const [first, ...rest] = await twice("");
  assert.deepEqual([first.receipt, first.messages?.length], ["r1", method === "charge" ? 1 : 2], first.message);
  assert.deepEqual(rest, [first, 1]);
  assert.deepEqual(await twice("NotFound"), [error("NotFound"), error("NotFound"), 1]);
  for (const code of ["Unavailable", "Unauthenticated"]) {
    const [failed, retried] = await twice(code);
    assert.deepEqual([failed, retried.code], [error(code), undefined]);
  }
  assert.deepEqual(await twice("Internal"), [
    problem("Unavailable", "outcome-unknown", "1000"),
    problem("Unknown", "outcome-indeterminate", "-1"),
    1,
  ]);
  assert.deepEqual((await twice("", "NotFound")).slice(1), [problem("InvalidArgument", "key-reused", "-1"), 1]);
}

async function main() {
  const gzip = { sendCompression: node.compressionGzip, compressMinBytes: 0 };
  const transports = [
    ["createConnectTransport", { httpVersion: "1.1" }],
    ["createConnectTransport", { httpVersion: "2", useBinaryFormat: false, ...gzip }],
    ["createGrpcWebTransport", { httpVersion: "1.1" }],
    ["createGrpcWebTransport", { httpVersion: "2", ...gzip }],
    ...(upstream === "http2" ? [["createGrpcTransport", {}], ["createGrpcTransport", gzip]] : []),
  ];
  for (const [create, options] of transports) {
    for (const method of ["charge", "statement"]) {
      console.log(create, Object.keys(options), method);
      await check(createClient(Payments, node[create]({ baseUrl, ...options })), method);
    }
  }
  process.exit(0);
}

main();
