import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { make } from "../support/shard-harness.ts";

for (const [pageItemsMax, limits] of [
  [1000, [2, 1000]],
  [2, [2, 2, 2]],
] as const) {
  test(`a list asks for the longest pages that work if nodes allow ${pageItemsMax} keys`, async (context) => {
    const server = await startServer({ pageItemsDefault: 2, pageItemsMax });
    const client = new Flotilla({ endpoints: [(await server.listen()).url] });
    context.after(() => client.close());
    context.after(() => server.close());
    const keys = ["a", "b", "c", "d", "e"];
    await Promise.all(keys.map((key) => server.keyspace.execute(make.put(key, ""), server.call())));
    const { mock } = context.mock.method(server.keyspace, "scan");
    const listed = [];
    for await (const { key } of client.list()) {
      listed.push(key);
    }
    assert.deepEqual(listed, keys);
    assert.deepEqual(
      mock.calls.map((call) => call.arguments[0].limit),
      limits,
    );
  });
}

test("a list with a limit reads no more keys than that", async (context) => {
  const keys = Array.from({ length: 260 }, (_, at) => `k${1000 + at}`);
  for (const [pageItemsMax, limit, pages] of [
    [1000, 10, [10]],
    [1000, 100, [100]],
    [1000, 250, [100, 150]],
    [1000, 300, [100, 200]],
    [4, 6, [4, 4]],
  ] as const) {
    const server = await startServer({
      pageItemsDefault: Math.min(100, pageItemsMax),
      pageItemsMax,
    });
    context.after(() => server.close());
    await using client = new Flotilla({ endpoints: [(await server.listen()).url] });
    await Promise.all(keys.map((key) => server.keyspace.execute(make.put(key, ""), server.call())));
    const { mock } = context.mock.method(server.keyspace, "scan");
    const listed = await Array.fromAsync(client.list({ reverse: true, limit }), ({ key }) => key);
    assert.deepEqual(listed, keys.toReversed().slice(0, limit));
    assert.deepEqual(
      mock.calls.map((call) => call.arguments[0].limit),
      pages,
    );
  }
});
