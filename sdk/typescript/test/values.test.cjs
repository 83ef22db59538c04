/** Results and errors, under Jest's default configuration. */

const { Client, encodeKey, FinalError, NothingSent, ...errors } = require("oncegate");
const { idempotency, releaseUnsent } = require("oncegate/express");
const { InMemoryClient } = require("oncegate/testing");

class Declined extends Error {
  constructor(code) {
    super(`declined with ${code}`);
    Object.assign(this, { code, at: [{ step: 1 }], config: { token: "secret", send() {} } });
  }
}
class Expired extends Declined {}
class Blocked extends FinalError {}

let client;
beforeEach(() => void (client = new InMemoryClient()));

const run = (work, options, key = "key") => client.run("jobs", key, 1, work, options);
const thrown = (error, ...rest) => run(() => Promise.reject(error), ...rest).catch((it) => it);

test("require loads every entry point", () => {
  expect(client).toBeInstanceOf(Client);
  expect(idempotency(client, { caller: () => "alice" })).toBeInstanceOf(Function);
});

test("a serializer converts the first result and replays", async () => {
  const serializer = { encode: String, decode: BigInt };
  for (const amount of [5n, 6n]) expect(await run(() => amount, { serializer })).toBe(5n);
});

test("a result without a JSON form is carried by the error", async () => {
  const error = await run(() => ({ amount: 5n })).catch((it) => it);
  expect(error).toBeInstanceOf(errors.SerializationError);
  expect(error.result).toEqual({ amount: 5n });
  await expect(run(() => 1)).rejects.toThrow(errors.IndeterminateError);
});

test.each([1.5, 2 ** 53, true, {}, "\ud800"])("the key %p is rejected", async (key) => {
  await expect(run(() => 1, {}, key)).rejects.toThrow(TypeError);
  await expect(encodeKey(key)).rejects.toThrow(TypeError);
});

test("the most specific rule decides", async () => {
  const [policy, error] = [{ releaseOn: [Expired], finalOn: [Declined] }, new Expired(54)];
  expect(await thrown(error, policy)).toBe(error);
  expect(await thrown(error, { releaseOn: (it) => it.code === 54 })).toBe(error);
  await thrown(new NothingSent(), { finalOn: [Error] });
  expect(await thrown(error, { releaseOn: async () => false })).toBe(error);
  expect(await thrown(error, policy)).toBeInstanceOf(errors.IndeterminateError);
  expect(await thrown(error, { releaseOn: Declined })).toBeInstanceOf(TypeError);
});

test("a rule keeps only the name of the error's class, even for the first caller", async () => {
  for (const replayed of [false, true]) {
    const error = await thrown(new Expired(54), { finalOn: [Declined] });
    expect(error.constructor).toBe(FinalError);
    expect({ ...error }).toEqual({ name: "FinalError", type: "Expired", data: null, replayed });
    expect([error.message, error.cause]).toEqual(["the work failed with Expired", undefined]);
  }
});

test("a subclass of FinalError keeps its class and data", async () => {
  await thrown(new Blocked("blocked", { data: 7 }));
  const replayed = await thrown(new Error(), { finalOn: [Blocked] });
  expect(replayed.constructor).toBe(Blocked);
  expect(replayed).toMatchObject({ type: "Blocked", message: "blocked", data: 7, replayed: true });
});

test("a malformed key inside the work does not run the work again", async () => {
  const work = jest.fn(() => run(() => 1, {}, " "));
  await expect(run(work, {}, "[é]")).rejects.toThrow("key-malformed");
  expect(work).toHaveBeenCalledTimes(1);
});

test("NothingSent that has left run does not release a request's key", async () => {
  const [error, next] = [await thrown(new NothingSent()), jest.fn()];
  expect(error.status ?? error.statusCode ?? error.headers).toBeUndefined();
  releaseUnsent(error, {}, {}, next);
  expect(next).toHaveBeenCalledWith(error);
});
