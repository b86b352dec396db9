// A client never works with a cluster to which none of its given addresses leads.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Endpoints } from "../../client/connection/nodes/endpoints.ts";
import { Flotilla } from "../../client/index.ts";
import { ConnectError } from "../../client/connection/transport/transport.ts";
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

/** Returns addresses that have learned n2 from n1. `views` has the answer of each address. */
async function learnedPair(isFound = false) {
  const nodes = ["n1", "n2"].map((id) => ({ node_id: id, http_address: id }));
  const views = new Map(
    nodes.map(({ node_id }) => [`http://${node_id}`, { cluster_id: "own", node_id, nodes }]),
  );
  const endpoints = new Endpoints(["n1"], async (url, path) => {
    assert.equal(path, "/v1/cluster");
    const view = views.get(url);
    return view instanceof Error ? Promise.reject(view) : { ...view, shards: [] };
  });
  // The request for the ring is the last step.
  const learn = () => assert.rejects(endpoints.learn(), /tokens/);
  if (isFound) {
    endpoints.startAt("http://n1", []);
  }
  await learn();
  return { nodes, views, endpoints, learn };
}

test("a given node without a cluster does not replace the learned ones", async () => {
  const { views, endpoints, learn } = await learnedPair();
  views.set("http://n1", { cluster_id: "", node_id: "n1", nodes: [] });
  await learn();
  assert.deepEqual(endpoints.urls, ["http://n1", "http://n2"]);
});

test("a node is found at its new address while another cluster has the old one", async () => {
  const { nodes, views, endpoints, learn } = await learnedPair();
  nodes[1].http_address = "new";
  views.set("http://new", views.get("http://n2"));
  views.set("http://n2", { cluster_id: "other", node_id: "n2", nodes: [] });
  await learn();
  assert.ok(endpoints.urls.includes("http://new"));
  assert.equal(endpoints.clusterFor("http://n2/v1/kv/a"), "own");
});

test("an address from a survey of the nodes serves only their cluster", async () => {
  const { views, endpoints } = await learnedPair();
  endpoints.prefer("http://n3", { ...views.get("http://n1"), node_id: "n3" });
  assert.equal(endpoints.clusterFor("http://n3/v1/kv/a"), "own");
});

const closedFor = (standby_id: string) => ({ switchover: { phase: "switched", standby_id } });
for (const [state, change, meant] of [
  ["answers", {}, "own"],
  ["is slow", new Error("no answer in time"), "own"],
  ["is closed for a third one", closedFor("third"), "own"],
  ["is closed for that one", closedFor("other"), "other"],
  ["is gone", new ConnectError("refused"), "other"],
]) {
  test(`another cluster takes a found port, and the own one ${state}`, async () => {
    const { views, endpoints } = await learnedPair(true);
    views.set("http://n1", { cluster_id: "other", node_id: "n1", nodes: [] });
    const own = views.get("http://n2");
    views.set("http://n2", change instanceof Error ? change : { ...own, ...change });
    await assert.rejects(endpoints.learn(), /tokens|slow/);
    assert.equal(endpoints.clusterFor("http://n1/v1/kv/a"), meant);
  });
}
