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
