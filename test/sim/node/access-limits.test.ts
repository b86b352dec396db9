import assert from "node:assert/strict";
import { test } from "node:test";
import { nodeItself } from "../../../server/base/api/principal.ts";
import { type AccessChange, adminRole } from "../../../storage/access/access.ts";
import { withCall } from "./calls.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const never = new AbortController().signal;

async function change(cluster: ScriptedCluster, ...changes: AccessChange[]): Promise<void> {
  for (const each of changes) {
    await cluster.run("n1", ({ access }) => access.change(nodeItself, each), 10_000);
  }
}

test("a node that is cut off serves a user until its bound, and again when it is back", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, revocationDelayMax: 4000 });
  await change(
    cluster,
    { type: "put_user", name: "ann", roles: [adminRole] },
    { type: "create_token", user: "ann", hash: new Uint8Array(32), expiresAtMs: null },
  );
  await cluster.pass(6000);
  const principal = cluster.node("n3").access.certified("ann") ?? assert.fail();
  const read = (name: string) =>
    cluster.run(
      name,
      (node) =>
        withCall(node, { ...cluster.context(name), principal }, never, (call) =>
          node.keyspace.query({ type: "get", key: Buffer.from("k") }, { type: "stale" }, call),
        ).then(
          () => "ok",
          ({ code }) => code,
        ),
      10_000,
    );
  const [staying, cutOff] = ["n1", "n3"].map(
    (name) => cluster.node(name).keyspace.rightsMonitor.begin(principal, () => null).lost,
  );
  const { place } = cluster.machine("n3");
  for (const other of cluster.machines.slice(0, 2)) {
    cluster.network.cut(place, other.place);
    cluster.network.cut(other.place, place);
  }
  await cluster.pass(2500);
  assert.deepEqual([await read("n3"), cutOff?.aborted], ["ok", false]);
  await cluster.pass(1500);
  assert.equal(cutOff?.reason?.code, "no_leader");
  assert.deepEqual([await read("n3"), await read("n1")], ["no_leader", "ok"]);
  assert.equal(cluster.node("n3").access.isLapsedInVain, true);
  cluster.network.heal();
  await cluster.until(() => !cluster.node("n3").access.isLapsed, 20_000);
  assert.deepEqual([await read("n3"), staying?.aborted], ["ok", false]);
});
