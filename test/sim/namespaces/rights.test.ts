import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import { NodeId } from "../../../cluster/types.ts";
import { hashOf } from "../../../server/base/access/access-control.ts";
import { AuditLog } from "../../../server/base/access/audit-log.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { anyone, nodeItself } from "../../../server/base/api/principal.ts";
import { systemTimers } from "../../../server/base/runtime/timers.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace } from "../../../server/data/keyspace/namespace-service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { etcdErrorOf, etcdErrors } from "../../../server/protocols/etcd/errors.ts";
import { Identities } from "../../../server/protocols/etcd/identities.ts";
import { type AccessChange, adminRole, type Permission } from "../../../storage/access/access.ts";
import type { KeyRequest } from "../../../storage/namespace/requests.ts";
import { withCall } from "../node/calls.ts";
import { r1, withReader } from "../node/readers.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { readAll } from "./requests.ts";

const never = new AbortController().signal;
const [key, value] = [Buffer.from("k"), Buffer.from("v")];
const put: KeyRequest = { type: "put", key, value, lease: 0n, wantPrevious: false };

/** Starts a cluster with the namespace `n`. The node `far` has no replica of it. */
async function start() {
  const cluster = await ScriptedCluster.start(4, { shards: 1, replicationFactor: 3 });
  const isReady = () => cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
  await cluster.until(isReady, 30_000);
  const { deadlineMs } = cluster.context("n1");
  await cluster.run(
    "n1",
    ({ reconfigurations }) => reconfigurations.namespaces.put("n", {}, deadlineMs),
    30_000,
  );
  await cluster.pass(1000);
  const ids = cluster.machines.map(({ id }) => id);
  const far = ids.find((id) => !cluster.node(id).multiRaft.replica(firstNamespaceShard));
  const near = ids.find((id) => id !== far);
  assert.ok(far !== undefined && near !== undefined);
  return { cluster, ids, far, near };
}

for (const client of ["a client without a token", "a user"]) {
  test(`requests of ${client} through a node without a replica outlast a change of the roles`, async () => {
    const { cluster, ids, far, near } = await start();
    const change = (what: AccessChange, at = "n1") =>
      cluster.run(at, ({ access }) => access.change(nodeItself, what), 5000);
    if (client === "a user") {
      const hash = Buffer.from(hashOf("token"), "base64");
      await change({ type: "put_user", name: "u", roles: [adminRole] });
      await change({ type: "create_token", user: "u", hash, expiresAtMs: null });
    }
    await cluster.pass(1000);

    ids.filter((id) => id !== far).forEach((id) => cluster.network.cut(far, id));
    const outcomes: unknown[] = [];
    const { node, loop } = cluster.process(far);
    const principal = node.access.principalOf("token") ?? anyone;
    assert.equal(principal.kind, client === "a user" ? "user" : "open");
    for (const request of [readAll, put]) {
      const context = { ...cluster.context(far), principal };
      loop.enter("io", () => {
        withCall(node, context, never, async (call) =>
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

test("a replica decides at once about the requests of a node that cannot learn the new roles", async () => {
  const { cluster, far, near } = await start();
  const change = async (what: AccessChange) => {
    await cluster.run(near, ({ access }) => access.change(nodeItself, what), 5000);
    await cluster.pass(500);
  };
  const grant = (prefix: string, ...permissions: Permission[]) => {
    const grants = [{ prefix: Buffer.from(`namespaces/${prefix}`), permissions }];
    return change({ type: "put_role", name: "r", grants });
  };
  await grant("n/", "read", "write");
  for (const [name, role] of [["root", adminRole] as const, ["u", "r"] as const]) {
    const hash = Buffer.from(hashOf(name), "base64");
    await change({ type: "put_user", name, roles: [role] });
    await change({ type: "create_token", user: name, hash, expiresAtMs: null });
  }
  const { access } = cluster.node(far);
  const principal = access.principalOf("u") ?? assert.fail();
  Object.defineProperty(access, "state", { value: access.state });

  type Request = (namespace: Namespace, call: Call) => Promise<unknown>;
  const outcomeOf = (request: Request) =>
    cluster.run(
      far,
      (node) =>
        withCall(node, { ...cluster.context(far), principal }, never, async (call) =>
          request(await node.namespaces.open("n", call), call),
        ).then(
          () => "ok",
          (error: unknown) => (error instanceof ServiceError ? error.code : String(error)),
        ),
      500,
    );
  let lease = 0n;
  const requests: Record<string, Request> = {
    grant: (it, call) => it.grant((lease += 1n), 600, call),
    put: (it, call) => it.run({ ...put, lease: 1n }, call),
    read: (it, call) => it.run({ ...readAll, start: key, end: Buffer.from("l") }, call),
    readAll: (it, call) => it.run(readAll, call),
    readInTxn: (it, call) =>
      it.run({ type: "txn", compares: [], success: [readAll], failure: [] }, call),
    renew: (it, call) => it.renew(1n, call),
    lease: (it, call) => it.lease(1n, true, call),
    leases: (it, call) => it.leases(call),
    compact: (it, call) => it.compact(Number(lease), false, call),
  };
  /** Returns the names of the requests that are forbidden. All others must succeed. */
  const forbidden = async () => {
    const names: string[] = [];
    for (const [name, request] of Object.entries(requests)) {
      const outcome = await outcomeOf(request);
      assert.match(outcome, /^(ok|forbidden)$/, name);
      names.push(...(outcome === "ok" ? [] : [name]));
    }
    return names;
  };
  const revoke: Request = (it, call) => it.revoke(1n, call);

  await change({ type: "put_role", name: "unrelated", grants: [] });
  assert.deepEqual(await forbidden(), []);
  await grant("n/k", "read", "write");
  assert.deepEqual(await forbidden(), ["readAll", "readInTxn", "compact"]);
  await grant("n/", "read");
  assert.deepEqual(await forbidden(), ["grant", "put", "renew", "compact"]);
  await grant("other/", "read", "write");
  assert.deepEqual(await forbidden(), Object.keys(requests));
  await grant("n/x", "read", "write");
  assert.deepEqual(await forbidden(), ["put", "read", "readAll", "readInTxn", "lease", "compact"]);
  assert.equal(await outcomeOf(revoke), "forbidden");
  await grant("n/k", "write");
  assert.equal(await outcomeOf(revoke), "ok");
});

for (const at of [NodeId("n3"), r1]) {
  test(`${at} refuses new users and rights for good only if it knows the newest ones`, async () => {
    const { cluster } = await withReader(3, {}, 100);
    const change = (what: AccessChange) =>
      cluster.run("n1", ({ access }) => access.change(nodeItself, what), 10_000);
    const add = async (name: string, ...roles: string[]) => {
      const hash = Buffer.from(hashOf(name), "base64");
      await change({ type: "put_user", name, roles });
      await change({ type: "create_token", user: name, hash, expiresAtMs: null });
    };
    await add("root", adminRole);
    await add("promoted");
    await add("nobody");
    await cluster.pass(1000);

    const audit = new AuditLog({
      output: null,
      withData: false,
      onDenied() {},
      timers: systemTimers,
    });
    type Request = (node: ClusterNode, call: Call, identities: Identities) => Promise<unknown>;
    const outcomeOf = (request: Request) =>
      cluster.run(
        at,
        (node) =>
          withCall(node, cluster.context(at), never, (call) =>
            request(node, call, new Identities(node.access, audit, "n")),
          ).then(
            () => "OK",
            (error: unknown) => etcdErrorOf(error)?.code ?? String(error),
          ),
        10_000,
      );
    const outcomesOf = async (stranger: string, user: string) => [
      await outcomeOf(async ({ access, keyspace }, call) => {
        call.principal = access.principalOf(user) ?? assert.fail();
        await keyspace.query({ type: "get", key }, { type: "stale" }, call);
      }),
      await outcomeOf((_, call, it) => it.checkScraper({ token: user, certified: null }, call)),
      await outcomeOf((_, call, it) => it.login(stranger, call)),
      await outcomeOf(async (_, call, it) => {
        const found = await it.confirmed({ token: null, certified: stranger }, call);
        if (found instanceof ServiceError) {
          throw it.refuse(found, "Range", call, etcdErrors.denied);
        }
      }),
    ];
    const all = (code: string) => Array(4).fill(code);

    for (const { id } of cluster.machines.filter((it) => it.id !== at)) {
      cluster.network.cut(at, id);
      cluster.network.cut(id, at);
    }
    await cluster.pass(5000);
    await add("new");
    await change({ type: "put_user", name: "promoted", roles: [adminRole] });
    assert.deepEqual(await outcomesOf("new", "promoted"), all("Unavailable"));
    assert.deepEqual(await outcomesOf("root", "root"), all("OK"));

    cluster.network.heal();
    await cluster.pass(10_000);
    assert.deepEqual(await outcomesOf("new", "promoted"), all("OK"));
    const [denied, wrong] = [etcdErrors.denied.code, etcdErrors.wrongPassword.code];
    assert.deepEqual(await outcomesOf("wrong", "nobody"), [denied, denied, wrong, denied]);

    // The reader is 100 ms away, so it has not received this change yet.
    await change({ type: "put_user", name: "nobody", roles: [adminRole] });
    assert.deepEqual(await outcomesOf("new", "nobody"), all("OK"));
  });
}
