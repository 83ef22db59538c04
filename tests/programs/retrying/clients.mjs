// Sends one POST with a client's own retry logic, and prints the body of its response.
//
// usage: node clients.mjs CLIENT ORIGIN HEADERS_AS_JSON

const [client, origin] = process.argv.slice(2);
const headers = JSON.parse(process.argv[4]);
const url = `${origin}/orders`;
const order = { item: "tea" };
const body = JSON.stringify(order);

const clients = {
  async got() {
    const { default: got } = await import("got");
    return got.post(url, { json: order, headers, retry: { methods: ["POST"] } }).json();
  },

  async axios() {
    const { default: axios } = await import("axios");
    const { default: axiosRetry, isRetryableError } = await import("axios-retry");
    axiosRetry(axios, { retryCondition: isRetryableError });
    return (await axios.post(url, order, { headers })).data;
  },

  async ky() {
    const { default: ky } = await import("ky");
    return ky.post(url, { json: order, headers, retry: { methods: ["post"] } }).json();
  },

  async undici() {
    const { Agent, RetryAgent, request } = await import("undici");
    const options = { methods: ["POST"], errorCodes: ["UND_ERR_SOCKET", "ECONNRESET"] };
    const dispatcher = new RetryAgent(new Agent(), options);
    const response = await request(url, { method: "POST", body, headers, dispatcher });
    return response.body.json();
  },

  async stripe() {
    const { default: Stripe } = await import("stripe");
    const { hostname: host, port } = new URL(origin);
    const stripe = new Stripe("sk_test_dummy", { host, port, protocol: "http" });
    return stripe.charges.create({ amount: 500 }, { headers });
  },

  async openai() {
    const { default: OpenAI } = await import("openai");
    const openai = new OpenAI({ apiKey: "dummy", baseURL: origin, defaultHeaders: headers });
    return openai.post("/orders", { body: order });
  },

  async aws() {
    const { Lambda } = await import("@aws-sdk/client-lambda");
    const lambda = new Lambda({
      region: "us-east-1",
      endpoint: origin,
      credentials: { accessKeyId: "dummy", secretAccessKey: "dummy" },
      defaultsMode: "standard",
      // A signature in Authorization would be a new credential in each attempt.
      signer: { sign: async (it) => ({ ...it, headers: { ...it.headers, ...headers } }) },
    });
    const { Payload } = await lambda.invoke({ FunctionName: "orders", Payload: body });
    return JSON.parse(Payload.transformToString());
  },

  async oncegate() {
    const { idempotentFetch } = await import("./fetch.mjs");
    return (await idempotentFetch()(url, { method: "POST", body, headers })).json();
  },
};

console.log(JSON.stringify(await clients[client]()));
process.exit();
