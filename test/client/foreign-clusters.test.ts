// A client never works with a cluster to which none of its given addresses leads.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Endpoints } from "../../client/endpoints.ts";
import { Flotilla } from "../../client/index.ts";
import { freePorts } from "../support/cluster.ts";
import { startNode, untilLearned } from "./scripted-members.ts";

/** Starts two nodes, and a client that was given the first and has learned the second. */
async function setUp(context: TestContext) {
  const port = await freePorts(2);
  const given = await startNode(context, port, "own", "n1");
  const learned = await startNode(context, port + 1, "own", "n2");
  given.view.nodes[1].http_address = `127.0.0.1:${port + 1}`;
  const client = new Flotilla({ endpoints: `127.0.0.1:${port}`, timeout: "3s" });
  context.after(() => client.close());
  await client.backupStatus().catch(() => {});
  await client.backupStatus().catch(() => {});
  await untilLearned(given);
  return { port, given, learned, client };
}

const large = new Uint8Array(3 * 2 ** 20);
const calls = {
  get: (client) => client.get("a"),
  put: (client) => client.put("a", "1"),
  "combined puts": (client) => Promise.all(["a", "b", "c"].map((key) => client.put(key, "1"))),
  upload: (client) => client.put("a", large),
  download: (client) => client.download("a"),
  backup: (client) => Array.fromAsync(client.backup()),
};

for (const [name, call] of Object.entries(calls)) {
  test(`${name}: another cluster at a learned address gets no request`, async (context) => {
    const { port, given, learned, client } = await setUp(context);
    given.stop();
    learned.stop();
    const foreign = await startNode(context, port + 1, "other", "n2");
    await assert.rejects(call(client));
    assert.notDeepEqual(foreign.refused, []);
    assert.deepEqual(
      foreign.paths.filter((path) => !foreign.refused.includes(path) && path !== "/v1/cluster"),
      [],
    );
  });
}

test("a given node without a cluster does not replace the learned ones", async () => {
  const nodes = ["n1", "n2"].map((id) => ({ node_id: id, http_address: id }));
  const views = new Map(
    nodes.map(({ node_id }) => [`http://${node_id}`, { cluster_id: "own", node_id, nodes }]),
  );
  const endpoints = new Endpoints(["n1"], async (url, path) => {
    assert.equal(path, "/v1/cluster");
    return { ...views.get(url), shards: [] };
  });
  await assert.rejects(endpoints.learn(), /tokens/);
  views.set("http://n1", { cluster_id: "", node_id: "n1", nodes: [] });
  await assert.rejects(endpoints.learn(), /tokens/);
  assert.deepEqual(endpoints.urls, ["http://n1", "http://n2"]);
});
