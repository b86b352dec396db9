import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";

/** Starts the leader n1 and the reader r1, which have no keys, and a client that knows both. */
async function start(context: TestContext, given: string) {
  const addresses = new Map<string, string>();
  const asked: string[] = [];
  const closed = new Set<string>();
  for (const id of ["n1", "r1"]) {
    const server = createServer(({ url = "", socket }, response) => {
      const nodes = [...addresses].map(([node, address]) => {
        return { node_id: node, http_address: address, role: node === "r1" ? "reader" : "voter" };
      });
      const documents: Readonly<Record<string, object>> = {
        "/v1/cluster": { node_id: id, nodes, shards: [{ shard: 1, leader: "n1" }] },
        "/v1/cluster/tokens": { routing: [], shards: [{ shard: 1, tokens: [0] }] },
      };
      const document = documents[url];
      if (closed.has(id)) {
        socket.destroy();
        return;
      }
      asked.push(...(document === undefined ? [id] : []));
      response.writeHead(document === undefined ? 404 : 200);
      response.end(JSON.stringify(document ?? { code: "not_found", status: 404, detail: "none" }));
    });
    addresses.set(id, await listen(context, server));
  }
  const client = new Flotilla({ endpoints: addresses.get(given) ?? "", timeout: limits.settleMs });
  context.after(() => client.close());
  const nodeFor = async (options: Parameters<Flotilla["get"]>[1] = {}) => {
    assert.equal(await client.get("a", options), null);
    return asked.at(-1);
  };
  await eventually("the leader", limits.stepMs, async () => (await nodeFor()) === "n1" || null);
  return { nodeFor, closed };
}

test("reads that need no leader stay at the reader that the program has named", async (context) => {
  const { nodeFor, closed } = await start(context, "r1");
  assert.equal(await nodeFor({ consistency: "stale" }), "r1");
  assert.equal(await nodeFor({ consistency: "session" }), "r1");
  assert.equal(await nodeFor({ maxStaleness: "5s" }), "r1");
  assert.equal(await nodeFor({ consistency: "lease" }), "n1");
  closed.add("r1");
  assert.equal(await nodeFor({ consistency: "stale" }), "n1");
  closed.clear();
  const isBack = async () => (await nodeFor({ consistency: "stale" })) === "r1" || null;
  await eventually("the return to the reader", limits.settleMs, isBack);
});

test("a reader that the client has only discovered gets no reads", async (context) => {
  const { nodeFor } = await start(context, "n1");
  for (let reads = 0; reads < 10; reads++) {
    assert.equal(await nodeFor({ consistency: "stale" }), "n1");
  }
});
