import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import { hashOf } from "../../../server/access/access-control.ts";
import { anyone, nodeItself } from "../../../server/api/principal.ts";
import { type AccessChange, adminRole } from "../../../storage/access/access.ts";
import type { KeyRequest } from "../../../storage/namespace/requests.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { readAll } from "./requests.ts";

const [key, value] = [Buffer.from("k"), Buffer.from("v")];
const put: KeyRequest = { type: "put", key, value, lease: 0n, wantPrevious: false };

for (const client of ["a client without a token", "a user"]) {
  test(`requests of ${client} through a node without a replica outlast a change of the roles`, async () => {
    const cluster = await ScriptedCluster.start(4, { shards: 1, replicationFactor: 3 });
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, 30_000);
    const { deadlineMs } = cluster.context("n1");
    await cluster.run("n1", ({ elastic }) => elastic.namespaces.put("n", {}, deadlineMs), 30_000);
    const change = (what: AccessChange, at = "n1") =>
      cluster.run(at, ({ access }) => access.change(nodeItself, what), 5000);
    if (client === "a user") {
      const hash = Buffer.from(hashOf("token"), "base64");
      await change({ type: "put_user", name: "u", roles: [adminRole] });
      await change({ type: "create_token", user: "u", hash, expiresAtMs: null });
    }
    await cluster.pass(1000);
    const ids = cluster.machines.map(({ id }) => id);
    const far = ids.find((id) => !cluster.node(id).multiRaft.replica(firstNamespaceShard));
    const near = ids.find((id) => id !== far);
    assert.ok(far !== undefined && near !== undefined);

    ids.filter((id) => id !== far).forEach((id) => cluster.network.cut(far, id));
    const outcomes: unknown[] = [];
    const { node, loop } = cluster.process(far);
    const principal = node.access.principalOf("token") ?? anyone;
    assert.equal(principal.kind, client === "a user" ? "user" : "open");
    for (const request of [readAll, put]) {
      const context = { ...cluster.context(far), principal };
      loop.enter("io", () => {
        withCall(node, context, new AbortController().signal, async (call) =>
          (await node.namespaces.open("n", call)).run(request, call),
        ).then(
          ({ type }) => outcomes.push(type),
          (error: unknown) => outcomes.push(String(error)),
        );
      });
    }
    await change({ type: "put_role", name: "r", grants: [] }, near);
    await cluster.pass(200);
    cluster.network.heal();
    await cluster.until(() => outcomes.length === 2, 30_000);
    assert.deepEqual(outcomes.sort(), ["put", "range"]);
  });
}
