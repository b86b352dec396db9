import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import type { ClusterBody } from "../../cluster/health/cluster-body.ts";
import { startCluster } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const machineOf = (id: string): string => `m${Math.ceil(Number(id.slice(1)) / 2)}`;

test("when one of three machines dies, no shard gets two voters on another", async (context) => {
  const { cluster, urls, directory } = await startCluster(context, {
    nodes: 6,
    shards: 4,
    flagsOf: (id) => [`--machine=${machineOf(id)}`, "--replace-after-ms=3000"],
  });
  const [url = ""] = urls;
  await using client = new Flotilla({ endpoints: [url], timeout: limits.settleMs });
  const flotilla = flotillaWith(directory, { FLOTILLA_ENDPOINTS: url });
  const get = async (path: string): Promise<unknown> => (await fetch(`${url}${path}`)).json();

  const status = await flotilla("status", "--wait", "healthy");
  assert.match(
    status.stdout,
    /^NODE\s+STATE.*UP FOR\s+MAJORITY IN\s+MACHINE.*^n4\s+up[^\n]* m2\b/ms,
  );
  assert.doesNotMatch(status.stdout, /loss of the machine/);
  assert.match(
    JSON.stringify(await get("/v1/nodes/targets")),
    /"instance":"n4","__meta_flotilla_machine":"m2"/,
  );
  assert.match(await (await fetch(`${url}/metrics`)).text(), /^flotilla_cluster_machines 3$/m);
  await eventually("m3 can stop", limits.settleMs, async () => {
    return (await client.cluster.canStop({ machine: "m3" })).canStop || null;
  });
  await client.put("key", "before");

  await Promise.all([cluster.kill("n5"), cluster.kill("n6")]);
  await eventually("both replacements wait for a machine", limits.settleMs, async () => {
    const jobs = await client.cluster.jobs();
    return jobs.filter(({ waiting }) => waiting?.includes("add a machine")).length === 2 || null;
  });
  const { shards } = (await get("/v1/cluster")) as ClusterBody;
  for (const { voters } of shards) {
    assert.deepEqual(voters.map(machineOf).sort(), ["m1", "m2", "m3"]);
  }
  assert.equal((await flotilla("get", "key")).stdout.trim(), "before");
  assert.match((await flotilla("status")).stdout, /Add a machine with/);
  const refusal = await flotilla("can-stop", "--machine", "m2");
  assert.deepEqual([refusal.code, refusal.stdout], [1, "no\n"]);
  assert.match((await flotilla("can-stop")).stderr, /name a node, or a machine/);
});
