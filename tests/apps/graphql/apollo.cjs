// Apollo Client calls Apollo Server through the gateway.
//
// usage: node apollo.cjs GATEWAY UPSTREAM

const assert = require("node:assert/strict");
const { createHash } = require("node:crypto");
const { setTimeout: delay } = require("node:timers/promises");
const { ApolloClient, ApolloLink, HttpLink, InMemoryCache, gql } = require("@apollo/client");
const { BatchHttpLink } = require("@apollo/client/link/batch-http");
const { PersistedQueryLink } = require("@apollo/client/link/persisted-queries");
const { RetryLink } = require("@apollo/client/link/retry");
const { ApolloServer } = require("@apollo/server");
const { startStandaloneServer } = require("@apollo/server/standalone");
const { GraphQLError } = require("graphql");

const [gateway, upstream] = process.argv.slice(2);

/** The order of each execution. */
const ledger = [];
const executions = (order) => ledger.filter((it) => it === order).length;

const server = new ApolloServer({
  allowBatchedHttpRequests: true,
  typeDefs: `
    type Query { ok: Boolean }
    type Mutation { charge(order: String!, key: String): Int!, notify: Boolean }
    extend type Mutation { chargeVoid(order: String!): Boolean }`,
  resolvers: {
    Mutation: {
      async charge(_, { order }) {
        const number = ledger.push(order);
        if (order === "slow") await delay(500);
        if (order !== "declined") return number;
        throw new GraphQLError("declined", { extensions: { code: "BAD_USER_INPUT" } });
      },
      chargeVoid(_, { order }) {
        ledger.push(order);
      },
      notify() {
        throw new GraphQLError("too many messages", { extensions: { http: { status: 429 } } });
      },
    },
  },
});

async function context({ req }) {
  if (req.headers["x-session"] !== "expired") return {};
  throw new GraphQLError("expired", { extensions: { code: "UNAUTHENTICATED" } });
}

function client(...links) {
  const retryIf = (error) => /shard-unavailable/.test(error.bodyText);
  const retry = new RetryLink({ attempts: { max: 20, retryIf }, delay: { max: 500 } });
  return new ApolloClient({ cache: new InMemoryCache(), link: ApolloLink.from([retry, ...links]) });
}

const options = {
  uri: `http://${gateway}/graphql`,
  headers: { authorization: "Bearer secret of a" },
};
const sha256 = (text) => createHash("sha256").update(text).digest("hex");
const plain = client(new HttpLink(options));
const persisted = client(new PersistedQueryLink({ sha256 }), new HttpLink(options));
const batching = client(new BatchHttpLink(options));

const CHARGE = gql`
  mutation Charge($order: String!, $key: String) { charge(order: $order, key: $key) }`;

async function charge(through, variables, headers = {}, mutation = CHARGE) {
  return (await through.mutate({ mutation, variables, context: { headers } })).data.charge;
}

const keyed = (through, order, mutation, more) =>
  charge(through, { order }, { "idempotency-key": order, ...more }, mutation);

async function persistedQueryRunsOnceInEverySpelling() {
  // The first call sends the hash, and then the hash with its text.
  const first = await keyed(persisted, "persisted");
  assert.equal(await keyed(persisted, "persisted"), first);
  assert.equal(await keyed(plain, "persisted"), first);
  const edited = charge(persisted, { order: "edited" }, { "idempotency-key": "persisted" });
  await assert.rejects(edited, { statusCode: 422 });
  assert.deepEqual(["persisted", "edited"].map(executions), [1, 0]);
}

async function rejectionsReleaseTheKey() {
  await assert.rejects(keyed(plain, "fixed", gql`mutation { missing }`), /Cannot query field/);
  const mistyped = charge(plain, { order: 7 }, { "idempotency-key": "fixed" });
  await assert.rejects(mistyped, /invalid value/);
  await assert.rejects(keyed(plain, "fixed", CHARGE, { "x-session": "expired" }));
  await keyed(plain, "fixed");
  assert.equal(executions("fixed"), 1);
}

async function errorsAfterWorkKeepTheKey() {
  const both = gql`mutation ($order: String!) { charge(order: $order) notify }`;
  const silent = gql`mutation ($order: String!) { chargeVoid(order: $order) notify }`;
  for (let attempt = 0; attempt < 2; attempt++) {
    await assert.rejects(keyed(plain, "declined"), /declined/);
    await assert.rejects(keyed(plain, "limited", both));
    await assert.rejects(keyed(plain, "void", silent));
  }
  assert.deepEqual(["declined", "limited", "void"].map(executions), [1, 1, 1]);
}

async function keyInBatchIsHonouredOrRefused() {
  const batched = (order, key) => charge(batching, { order, key });
  assert.equal(await batched("alone", "k1"), await batched("alone", "k1"));
  const refused = await Promise.allSettled([batched("mixed", "k2"), batched("mixed")]);
  assert.deepEqual(refused.map((it) => it.reason?.statusCode), [400, 400]);
  await Promise.all([batched("unkeyed"), batched("unkeyed")]);
  assert.deepEqual(["alone", "mixed", "unkeyed"].map(executions), [1, 0, 2]);
}

async function concurrentDuplicatesShareTheResult() {
  const results = await Promise.all([plain, persisted, plain].map((it) => keyed(it, "slow")));
  assert.deepEqual([new Set(results).size, executions("slow")], [1, 1]);
}

async function main() {
  const [host, port] = upstream.split(":");
  await startStandaloneServer(server, { context, listen: { host, port: Number(port) } });
  try {
    await persistedQueryRunsOnceInEverySpelling();
    await rejectionsReleaseTheKey();
    await errorsAfterWorkKeepTheKey();
    await keyInBatchIsHonouredOrRefused();
    await concurrentDuplicatesShareTheResult();
  } finally {
    await server.stop();
  }
}

main();
