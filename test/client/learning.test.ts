// A crowd of clients must not add to the load of a slow cluster by asking for its state.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Endpoints } from "../../client/connection/nodes/endpoints.ts";

const answer = { key: null, isWrite: false, shard: null, servedBy: null };

/** Returns addresses whose nodes fail each request for the cluster's state after `failMs`. */
function endpointsOf(urls, failMs = 0) {
  const asked = [];
  const endpoints = new Endpoints(urls, async (url) => {
    asked.push(url);
    await delay(failMs);
    throw new Error("no answer");
  });
  return { endpoints, asked, first: endpoints.choose(null, new Set()) };
}

test("a slow cluster is asked again soon only by a client that cannot fail over", async (context) => {
  context.mock.method(Math, "random", () => 0.99);
  const discoveriesOf = async (urls) => {
    const { endpoints, asked, first } = endpointsOf(urls, 600);
    endpoints.failed(first, true);
    await endpoints.discover();
    await delay(50);
    endpoints.failed(first, true);
    return asked.length / urls.length;
  };
  assert.deepEqual(await Promise.all([["a:1", "b:1", "c:1"], ["a:1"]].map(discoveriesOf)), [1, 2]);
});

for (const [name, urls, isSlow, answers] of [
  ["quick answers", ["a:1", "b:1", "c:1"], false, 2],
  ["a slow answer", ["a:1", "b:1", "c:1"], true, 16],
  ["a slow answer of its only node", ["a:1"], true, 2],
]) {
  test(`after ${name}, a client learns the cluster with answer ${answers}`, () => {
    const { endpoints, asked, first } = endpointsOf(urls);
    let count = 0;
    for (; asked.length === 0 && count < 100; count++) {
      if (isSlow) {
        endpoints.answeredSlowly();
      }
      endpoints.answered(first, answer);
    }
    assert.equal(count, answers);
  });
}
