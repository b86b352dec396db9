import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla, FlotillaError } from "../../client/index.ts";
import { clusterSeenBy, getJson, keyOfEachShard } from "../support/cluster-view.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { commandSource } from "../support/command.ts";
import { eventually, until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";

test("a reader serves reads by itself, and writers do not wait while it is frozen", async (context) => {
  const basePort = await freePorts(4);
  const ports = { basePort, peerBasePort: basePort + 2 };
  const { cluster, urls } = await startCluster(context, { nodes: 1, shards: 2, ...ports });
  const put = async (value: string, key = "a") =>
    assert.ok((await fetch(`${urls[0]}/v1/kv/${key}`, { method: "PUT", body: value })).ok);
  await put("first");
  const { id, url } = await cluster.add("reader");
  await cluster.ready(limits.settleMs, [id]);
  const read = async (path: string) => {
    const answer = await fetch(`${url}${path}`);
    const by = answer.headers.get("flotilla-served-by");
    return { status: answer.status, text: await answer.text(), by };
  };
  const servesItself = (text: string, key = "a") =>
    eventually(`a read of ${text}`, limits.settleMs, async () => {
      const answer = await read(`/v1/kv/${key}?max_staleness=1h`);
      return answer.by === id && answer.text === text ? answer : null;
    });
  await servesItself("first");
  const { nodes } = await getJson<{ nodes: { role: string }[] }>(`${url}/v1/cluster`);
  assert.deepEqual(
    nodes.map(({ role }) => role),
    ["voter", "reader"],
  );
  assert.match((await read("/metrics")).text, /flotilla_node_role\{role="reader"\} 1/);
  assert.equal((await read("/v1/kv/a?max_staleness=soon")).status, 400);

  cluster.pause(id);
  for (let at = 0; at < 20; at++) {
    await put(`${at}`);
  }
  cluster.resume(id);
  await servesItself("19");
  await until(
    "a forwarded read",
    async () => (await read("/v1/kv/a?max_staleness=0ms")).by === "n1",
  );
  // Without the voter, lists and readiness need the reader's own replica of every shard.
  for (const key of (await keyOfEachShard(url)).values()) {
    await put("copied", key);
    await servesItself("copied", key);
  }
  await eventually("a replica of the cluster map", limits.settleMs, async () => {
    return Number((await clusterSeenBy(url)).shards[0]?.local?.applied_index) > 0 || null;
  });

  await cluster.kill("n1");
  await servesItself("19");
  await Promise.all(
    ["/v1/kv/a", "/v1/kv", "/v1/locks/a", "/v1/locks"].map(async (path) => {
      assert.equal((await read(`${path}?max_staleness=0ms`)).status, 503, path);
    }),
  );
  assert.equal((await read("/v1/kv/a?consistency=session")).text, "19");
  assert.equal((await read("/readyz")).status, 200);
  const client = new Flotilla({ endpoints: [url] });
  context.after(() => client.close());
  assert.equal((await client.get("a", { maxStaleness: "1h" }))?.text(), "19");
  await assert.rejects(client.get("a", { maxStaleness: 0, timeout: "500ms" }), FlotillaError);
  assert.equal((await client.list({ maxStaleness: "1h" }).next()).value?.key, "a");
  const command = (...words: string[]) =>
    runWell(process.execPath, [commandSource, ...words, `--endpoints=${url}`]);
  assert.equal(await command("get", "a", "--max-staleness=1h"), "19");
  await assert.rejects(command("ls", "--max-staleness=soon"), /--max-staleness/);
  const mirror = await client.mirror({ prefix: "" });
  assert.equal(mirror.get("a")?.text(), "19");
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  await put("last");
  await until("the missed change", async () => mirror.get("a")?.text() === "last");
});
