// What needs no database. The journal's rules and crashes are tested in sdk/tests.

const { IndeterminateError } = require("oncegate");
const { Journal, JournalError } = require("oncegate/journal");
const { InMemoryClient } = require("oncegate/testing");

const journal = new Journal({ connect: () => Promise.reject(new Error("refused")) });

test("an unsent step does not release the key after another has run", async () => {
  const client = new InMemoryClient();
  const run = client.run("jobs", "k", 1, async (grant) => {
    const attempt = await journal.begin(grant);
    expect(await attempt.call("charge", (key) => key, { fallbackKey: "order-1" })).toBe("order-1");
    await attempt.callOnce("receipt", () => Promise.reject(new RangeError()));
  }, { releaseOn: [RangeError] });
  await expect(run).rejects.toThrow(RangeError);
  await expect(client.run("jobs", "k", 1, () => 1)).rejects.toThrow(IndeterminateError);
});

test("steps run outside each other and before the response", async () => {
  const work = jest.fn();
  const [nested, ended] = [await journal.beginHeader(null), await journal.beginHeader(null)];
  await expect(nested.call("outer", () => nested.call("inner", work))).rejects.toThrow(/inside/);
  expect(await ended.finish(200)).toBeUndefined();
  await expect(ended.call("late", work)).rejects.toThrow(JournalError);
  expect(work).not.toHaveBeenCalled();
});

test("an attempt that cannot begin still has a marker", async () => {
  const begun = journal.beginHeader('"k"; since=1; digest="d"; retention=1; provider=1');
  const message = expect.stringContaining("refused");
  await expect(begun).rejects.toMatchObject({ marker: "incomplete", message });
});
