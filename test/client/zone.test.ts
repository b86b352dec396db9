import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";

/** n1 leads the only shard, and n3 has a replica of it. n2 has none. */
const zones = { n1: "eu", n2: "us", n3: "us" };
const shards = [{ shard: 1, leader: "n1", voters: ["n1", "n3"], learners: [] }];

/** Starts nodes without keys, and a client that knows only n1. */
async function start(context: TestContext, zone: string) {
  const nodes: Record<string, string>[] = [];
  const asked: string[] = [];
  const closed = new Set<string>();
  for (const [id, itsZone] of Object.entries(zones)) {
    const server = createServer(({ url = "", socket }, response) => {
      const documents: Readonly<Record<string, object>> = {
        "/v1/cluster": { node_id: id, nodes, shards },
        "/v1/cluster/tokens": { routing: [], shards: [{ shard: 1, tokens: [0] }] },
      };
      const document = documents[url];
      if (closed.has(id)) {
        socket.destroy();
        return;
      }
      asked.push(...(document === undefined ? [id] : []));
      if (url.startsWith("/v1/watch")) {
        return;
      }
      response.writeHead(document === undefined ? 404 : 200);
      response.end(JSON.stringify(document ?? { code: "not_found", status: 404, detail: "none" }));
    });
    const address = await listen(context, server);
    nodes.push({ node_id: id, http_address: address, zone: itsZone, state: "active" });
  }
  const endpoints = nodes[0]?.["http_address"] ?? "";
  const client = new Flotilla({ endpoints, zone, timeout: limits.settleMs });
  context.after(() => client.close());
  /** Returns the node at which a watch starts. Must be the first call. */
  const watch = async () => {
    const over = new AbortController();
    const next = client.watch({ key: "a", signal: over.signal })[Symbol.asyncIterator]().next();
    const first = await eventually("the watch", limits.stepMs, async () => asked[0] ?? null);
    over.abort();
    await Promise.allSettled([next]);
    return first;
  };
  const read = async (consistency: "linearizable" | "session" | "stale") => {
    assert.equal(await client.get("a", { consistency }), null);
    return asked.at(-1);
  };
  return { watch, read, closed };
}

test("watches and reads that need no leader go to a replica in the zone", async (context) => {
  const { watch, read, closed } = await start(context, "us");
  assert.equal(await watch(), "n3");
  assert.equal(await read("session"), "n3");
  assert.equal(await read("stale"), "n3");
  assert.equal(await read("linearizable"), "n1");
  closed.add("n3");
  assert.equal(await read("stale"), "n1");
  closed.clear();
  const isBack = async () => (await read("stale")) === "n3" || null;
  await eventually("the return to the zone", limits.settleMs, isBack);
});

test("a client in a zone without nodes uses the leader", async (context) => {
  const { watch, read } = await start(context, "asia");
  assert.deepEqual([await watch(), await read("stale")], ["n1", "n1"]);
});
