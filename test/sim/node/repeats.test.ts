import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { KeyedChange } from "../../../server/base/api/meta-changes.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import { stateKeysOf } from "../../../server/data/terraform/state-keys.ts";
import { StateLock } from "../../../server/data/terraform/state-lock.ts";
import { TerraformWriter } from "../../../server/data/terraform/state-writer.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { withCall } from "./calls.ts";
import { on } from "./going-back.ts";
import { bytes, startReady } from "./transaction-operations.ts";

type Change = (node: ClusterNode, deadlineMs: number, once?: KeyedChange) => Promise<unknown>;

const n3 = NodeId("n3");
const undrain: Change = ({ reconfigurations }, at, once) =>
  reconfigurations.requests.undrain(n3, at, once);
const drain: Change = ({ reconfigurations }, at, once) =>
  reconfigurations.requests.vacate(n3, false, at, once);
const create: Change = async ({ reconfigurations }, at, once) =>
  (await reconfigurations.namespaces.put("a", { quotaBytes: 9e6 }, at, once)).id;
const putUser: Change = ({ access }, _at, once) =>
  access.change(nodeItself, { type: "put_user", name: "a", roles: [] }, once);
const lead =
  (id: string): Change =>
  ({ reconfigurations }, at, once) =>
    reconfigurations.requests.prefer(ShardId(1), NodeId(id), at, once);

/** Each change, and the change of another client after it. */
const pairs: readonly (readonly [Change, Change])[] = [
  [drain, undrain],
  [undrain, drain],
  [
    ({ reconfigurations }, at, once) =>
      reconfigurations.requests.vacateMachine("n3", true, at, once),
    undrain,
  ],
  [lead("n1"), lead("n2")],
  [
    create,
    ({ reconfigurations }, at) => reconfigurations.namespaces.put("a", { quotaBytes: 8e6 }, at),
  ],
  [
    ({ reconfigurations }, at, once) => reconfigurations.namespaces.delete("a", at, { once }),
    create,
  ],
  [putUser, ({ access }) => access.change(nodeItself, { type: "delete_user", name: "a" })],
];

test("the meta shard makes a change once, although its node has died before it answered", async () => {
  const cluster = await startReady(3, { shards: 1 });
  const run = (via: string, change: Change, key?: string) =>
    on(cluster, via, async (node, { deadlineMs }) => {
      await node.meta.confirm();
      const idempotency = { key: key ?? "", fingerprint: "f", client: "c" };
      const once = key === undefined ? null : node.meta.keyedChange(bytes("r"), idempotency);
      return JSON.stringify(await change(node, deadlineMs, once ?? undefined));
    });
  const state: Change = async ({ meta }) => [
    meta.map?.nodes.map((each) => each.state),
    meta.map?.shards.map(({ id, voters, namespace }) => [id, voters[0], namespace?.quotaBytes]),
    meta.access?.epoch,
  ];
  for (const [at, [change, later]] of pairs.entries()) {
    const first = await run("n1", change, `k${at}`);
    await run("n3", later);
    const before = await run("n2", state);
    assert.equal(await run("n2", change, `k${at}`), first, `change ${at}`);
    assert.equal(await run("n2", state), before, `change ${at}`);
  }
});

test("a state is not stored if the lock of another name is freed just before its write", async () => {
  const cluster = await startReady(3, { shards: 2 });
  await on(cluster, "n1", (node, context) =>
    withCall(node, context, new AbortController().signal, async (call) => {
      const { keyspace, router, env } = node;
      const keys = stateKeysOf("state");
      const apart = ["a", "b", "c", "d", "e", "f"]
        .map(stateKeysOf)
        .find(({ lock }) => router.shardOf(lock) !== router.shardOf(keys.lock));
      const lock = new StateLock(keyspace, apart ?? assert.fail("all on one shard"), call);
      const store = async (serial: number) => {
        const permit = await new StateLock(keyspace, keys, call).permit("run");
        const kit = { keyspace, log: env.log, beginTransfer() {} };
        const writer = new TerraformWriter(kit, keys, call, permit);
        return writer.store(bytes(JSON.stringify({ version: 4, serial })));
      };
      await lock.acquire(bytes('{"ID":"run"}'));
      assert.equal(await store(1), 1);
      const execute = keyspace.execute.bind(keyspace);
      keyspace.execute = async (...request) => {
        keyspace.execute = execute;
        await lock.release(bytes(""));
        return execute(...request);
      };
      await assert.rejects(store(2), { code: "lock_lost" });
    }),
  );
});
