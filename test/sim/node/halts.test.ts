import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { RecoveryPlan } from "../../../server/base/api/recovery.ts";
import { decodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { decodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { KeyCommands } from "../../../storage/machine/keys/key-commands.ts";
import { put as namespacePut } from "../../storage/namespace/harness.ts";
import { notInGate } from "../../support/limits.ts";
import { make } from "../../support/shard-harness.ts";
import { readBackup } from "../engine/closing.ts";
import { Operator } from "../recovery/operator.ts";
import { withCall } from "./calls.ts";
import { on } from "./going-back.ts";
import { leaderOf } from "./moving.ts";
import { plantException } from "./planted-exception.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { add, bytes, namesOn, openParts, startReady, transact } from "./transaction-operations.ts";

const shard = ShardId(1);
const other = ShardId(2);

async function start(context: TestContext, nodes: number, replicationFactor = nodes) {
  const cluster = await startReady(nodes, { shards: 2, replicationFactor });
  await cluster.pass(3000);
  const bug = plantException(context, cluster);
  const operator = new Operator(cluster);
  const [key = "", second = ""] = namesOn(cluster, shard, 2);
  const [otherKey = ""] = namesOn(cluster, other, 1);
  /** Resolves to the type of the result, or to the error. */
  const execute = (via: string, command: Command & { key: Uint8Array }) =>
    on(cluster, via, ({ router }, request) =>
      router.execute(command.key, command, request, null),
    ).then(
      ({ value }) => value.result.type,
      (error: ServiceError) => error,
    );
  // This write is acknowledged, but still only in the log and in memory.
  await operator.put("n1", key, "acknowledged");
  const poison = async (via = "n1") => {
    const answer = await execute(via, make.put(second, "poison"));
    await cluster.pass(1000);
    return answer;
  };
  const plan = async (): Promise<RecoveryPlan> => {
    const made = await operator.plan("n1");
    return made instanceof ServiceError ? assert.fail(made) : made;
  };
  const recover = async (): Promise<void> => {
    const result = await operator.recover("n1");
    assert.ok(!(result instanceof ServiceError), String(result));
  };
  const whole = () => cluster.until(() => isWhole(cluster, replicationFactor), 60_000);
  return { cluster, bug, operator, key, second, otherKey, execute, poison, plan, recover, whole };
}

function haltedOn({ nodes }: ScriptedCluster, id = shard): readonly string[] {
  return nodes.filter((it) => it.multiRaft.replica(id)?.halt).map(({ env }) => env.nodeId);
}

function isWhole(cluster: ScriptedCluster, voters: number): boolean {
  const replicas = cluster.nodes.flatMap(({ multiRaft }) => [...multiRaft.replicas()]);
  const digests = new Set(replicas.map((it) => `${it.shard} ${it.machine.digest}`));
  return (
    replicas.every(({ canServe }) => canServe) &&
    digests.size === new Set(replicas.map((it) => it.shard)).size &&
    new Operator(cluster).isRedundant(voters)
  );
}

function putInNamespace(cluster: ScriptedCluster, value: string) {
  return on(cluster, "n1", (node, request) =>
    withCall(node, request, new AbortController().signal, async (call) =>
      (await node.namespaces.open("shop", call)).run(namespacePut("key", value), call),
    ),
  );
}

/** Takes a backup, and returns the values of its namespaces. */
async function namespaceValues(cluster: ScriptedCluster): Promise<readonly string[]> {
  const records = await on(cluster, "n1", (node) => readBackup(node, new AbortController().signal));
  return records.flatMap((it) =>
    it.type === "namespace_key" ? String(Buffer.from(it.value)) : [],
  );
}

async function restart(cluster: ScriptedCluster, names: readonly string[]): Promise<void> {
  for (const name of names) {
    cluster.machine(name).end("killed");
    await cluster.machine(name).start();
    await cluster.pass(3000);
  }
}

for (const [nodes, voters] of [
  [1, 1],
  [3, 3],
  [5, 3],
] as const) {
  test(`on ${nodes} nodes, an entry that throws halts only its shard, until a recovery`, async (context) => {
    const it = await start(context, nodes, voters);
    const { cluster, operator, key, second, otherKey } = it;
    const answer = await it.poison();
    assert.equal((answer as ServiceError).code, "outcome_unknown");
    assert.equal(haltedOn(cluster).length, voters);
    for (const { id } of cluster.machines) {
      const startedMs = cluster.time.now;
      for (const refusal of [
        await it.execute(id, make.put(key, "x")),
        await operator.get(id, key),
      ]) {
        assert.match(String(refusal), /shard 1 has halted at entry \d+ \(put\), .*a planted bug/);
      }
      assert.ok(cluster.time.now - startedMs < 50, `${id} refuses at once`);
      assert.notEqual(await operator.put(id, otherKey, "other"), null);
      for (const [name, expected] of [
        [key, "acknowledged"],
        [second, undefined],
      ] as const) {
        const query = { type: "get", key: bytes(name) } as const;
        const { value } = await on(cluster, id, ({ router }, request) =>
          router.query(query.key, query, { type: "stale" }, request),
        );
        const record = value.type === "get" ? value.record : assert.fail();
        assert.equal(record?.value && Buffer.from(record.value).toString(), expected);
      }
    }
    const saved = [`${key}=acknowledged`, `${otherKey}=other`];
    assert.deepEqual(await operator.backup("n1"), saved);

    await restart(
      cluster,
      cluster.machines.map(({ id }) => id),
    );
    assert.deepEqual(await operator.backup("n1"), saved);
    const { shards, bans } = await it.plan();
    assert.deepEqual([bans, shards.map((each) => each.shard)], [[], [shard]]);
    assert.equal(shards[0]?.halt?.losesAcknowledged, false);
    await it.recover();
    await it.whole();
    await restart(cluster, ["n1"]);
    assert.equal(await operator.get("n1", key), "acknowledged");
    assert.equal(await operator.get("n1", second), null);
  });

  test(`on ${nodes} nodes, a mended release applies the halted entry`, async (context) => {
    const { cluster, bug, operator, key, second, poison, whole } = await start(
      context,
      nodes,
      voters,
    );
    await poison();
    const [first = "", ...later] = haltedOn(cluster);
    bug.nodes = later;
    await restart(cluster, [first]);
    assert.equal(await operator.get("n1", key), "acknowledged");
    assert.equal(await operator.get("n1", second), "poison");
    await whole();
  });
}

for (const [nodes, which, choose] of [
  [3, "a follower", (_leader, [first = ""]) => [first]],
  [3, "the leader", (leader) => [leader]],
  [3, "both followers", (_leader, followers) => followers],
  [3, "the leader and a follower", (leader, [first = ""]) => [leader, first]],
  [2, "the leader", (leader) => [leader]],
] satisfies [
  number,
  string,
  (leader: string, followers: readonly string[]) => readonly string[],
][]) {
  test(`of ${nodes} voters, one that has applied the entry replaces ${which}`, async (context) => {
    const { cluster, bug, operator, key, second, execute, plan } = await start(context, nodes);
    const leader = leaderOf(cluster, shard);
    bug.nodes = choose(
      leader,
      bug.nodes.filter((id) => id !== leader),
    );
    await execute("n1", make.put(second, "poison"));
    await cluster.until(() => haltedOn(cluster).length === bug.nodes.length, 1000);
    assert.equal((await plan()).id, null);
    for (let round = 0; !isWhole(cluster, nodes); round++) {
      assert.ok(round < 300, "the replicas are replaced");
      const empty = cluster.nodes.filter((it) => it.multiRaft.replica(shard)?.raft.isQuarantined);
      assert.ok(empty.length <= 1, "one replica is replaced at a time");
      assert.notEqual(await operator.put("n2", key, String(round)), null);
      await cluster.pass(200);
    }
    assert.equal(await operator.get("n1", second), "poison");
  });
}

test(
  "a halted voter that its shard needs keeps its data, and writes wait for its replacement",
  notInGate,
  async (context) => {
    const { cluster, bug, operator, key, poison, whole } = await start(context, 3);
    bug.nodes = ["n2"];
    cluster.machine("n3").end("killed");
    await cluster.pass(3000);
    await poison();
    const value = "x".repeat(1024 * 1024);
    let written = 0;
    while ((await operator.put("n1", key, value)) !== null) {
      assert.ok(++written < 70, "the log of the halted voter has a limit");
    }
    await cluster.pass(5000);
    assert.equal(cluster.node("n2").multiRaft.replica(shard)?.raft.isQuarantined, false);
    assert.equal(await operator.get("n1", key), value);
    await cluster.machine("n3").start();
    await whole();
    assert.notEqual(await operator.put("n1", key, "again"), null);
  },
);

test("a row that throws only when it is written after the answer halts the shard, too", async (context) => {
  const { cluster, bug, operator, key, otherKey, plan, recover, whole } = await start(context, 3);
  bug.hits = () => false;
  bug.deferredRow = "poison";
  assert.notEqual(await operator.lock("n1", key, "poison"), null);
  await cluster.pass(3000);
  await restart(cluster, ["n1"]);
  assert.equal(haltedOn(cluster).length, 3);
  assert.notEqual(await operator.put("n1", otherKey, "goes on"), null);
  assert.equal((await plan()).shards[0]?.halt?.losesAcknowledged, true);
  await recover();
  await whole();
  assert.equal(await operator.get("n1", key), "acknowledged");
});

test("a write to a halted shard is not done, however slow its leader is", async (context) => {
  const { cluster, key, execute, poison } = await start(context, 3);
  await poison();
  const leader = cluster.node("n1").leaders.leader(shard) ?? assert.fail();
  const via = leader === "n1" ? "n2" : "n1";
  cluster.machine(leader).pause();
  const answer = await execute(via, make.put(key, "later"));
  assert.equal(answer instanceof ServiceError && answer.code, "no_leader");
});

test("a stale read of a halted shard goes on to another replica if its leader fails", async (context) => {
  const { cluster, key, poison } = await start(context, 5, 3);
  await poison();
  const via = cluster.machines.find(({ id }) => !haltedOn(cluster).includes(id))?.id ?? "";
  cluster.machine(cluster.node(via).leaders.leader(shard) ?? assert.fail()).pause();
  const query = { type: "get", key: Buffer.from(key) } as const;
  const { servedBy } = await on(cluster, via, ({ router }, request) =>
    router.query(query.key, query, { type: "stale" }, request),
  );
  assert.ok(haltedOn(cluster).includes(servedBy));
});

test("no replica gives up its data while all have halted", async (context) => {
  const { cluster, poison } = await start(context, 3);
  await poison();
  const indexes = () => cluster.nodes.map((it) => it.multiRaft.replica(shard)?.raft.lastIndex);
  const before = indexes();
  await cluster.pass(30_000);
  assert.deepEqual(indexes(), before);
  assert.equal(haltedOn(cluster).length, 3);
});

test("a halted shard 0 leaves the keys alone, and is recovered", async (context) => {
  const { cluster, operator, key, plan, recover, whole } = await start(context, 5, 3);
  const create = (name: string) =>
    on(cluster, "n1", ({ reconfigurations }) => reconfigurations.namespaces.put(name, {}));
  await assert.rejects(create("poison"), ServiceError);
  await cluster.pass(1000);
  assert.equal(haltedOn(cluster, metaShard).length, 5);
  await restart(cluster, ["n2"]);
  assert.notEqual(await operator.put("n2", key, "goes on"), null);
  // No user can change, so each node that hears the leader has the newest ones.
  const confirms = (name: string) => on(cluster, name, ({ meta }) => meta.confirm());
  assert.deepEqual([await confirms("n1"), await confirms("n5")], [true, true]);
  const others = cluster.machines.map(({ id }) => id).slice(0, -1);
  operator.part([NodeId("n5")], others);
  await cluster.pass(3000);
  assert.equal(await confirms("n5"), false);
  cluster.network.heal();
  await cluster.pass(3000);
  assert.deepEqual(await operator.backup("n1"), [`${key}=goes on`]);
  assert.deepEqual(
    (await plan()).shards.map((each) => each.shard),
    [metaShard],
  );
  await recover();
  await whole();
  await create("shop");
  const names = cluster.node("n5").meta.map?.shards.flatMap((it) => it.namespace?.name ?? []);
  assert.deepEqual(names, ["shop"]);
});

test("a halted namespace is saved by a backup, and is recovered", async (context) => {
  const { cluster, operator, key, plan, recover, whole } = await start(context, 3);
  await on(cluster, "n1", ({ reconfigurations }) => reconfigurations.namespaces.put("shop", {}));
  const id = cluster.node("n1").meta.map?.shards.find((it) => it.namespace)?.id ?? assert.fail();
  const put = (value: string) => putInNamespace(cluster, value);
  await put("acknowledged");
  await assert.rejects(put("poison"), { code: "outcome_unknown" });
  await cluster.pass(1000);
  await assert.rejects(put("later"), /has halted at entry \d+ \(\w+\).*nothing was done/);
  assert.notEqual(await operator.put("n1", key, "goes on"), null);
  assert.deepEqual(await namespaceValues(cluster), ["acknowledged"]);
  const request = { type: "txn", compares: [], success: [], failure: [] } as const;
  const query = { type: "verdict", request } as const;
  const ask = (isConfirmed: boolean) =>
    on(cluster, "n2", ({ namespaceReplicas }, { deadlineMs }) =>
      namespaceReplicas.ask(id, { query, isConfirmed, revisionMin: 0, waitMs: 0 }, deadlineMs),
    );
  assert.deepEqual([(await ask(false))?.type, await ask(true)], ["verdict", null]);
  assert.deepEqual(
    (await plan()).shards.map((each) => each.shard),
    [id],
  );
  await recover();
  await whole();
  assert.deepEqual(await namespaceValues(cluster), ["acknowledged"]);
  await put("later");
});

test("the plan names a part of a decided transaction, which the recovery drops", async (context) => {
  const { cluster, bug, operator, second, otherKey, plan, recover, whole } = await start(
    context,
    3,
  );
  bug.hits = ({ payload }, id) =>
    id === shard &&
    decodeEntryPayload(payload).commands.some((each) => {
      const { command } = decodeCommandEnvelope(each);
      return command.type === "txn_finish" && command.commit !== null;
    });
  const transfer = () => transact(cluster, "n1", [add(otherKey, -5), add(second, 5)]);
  assert.equal(await cluster.run("n1", transfer, 20_000), "transaction");
  await cluster.pass(2000);
  const [lost] = (await plan()).shards;
  assert.equal(lost?.halt?.losesAcknowledged, true);
  assert.match(lost.mayLose, /part of a decided transaction/);
  await recover();
  await whole();
  assert.equal(openParts(cluster), 0);
  assert.deepEqual(
    [await operator.get("n1", otherKey), await operator.get("n1", second)],
    ["-5", null],
  );
});

test("an entry that throws only after a restart counts as acknowledged", async (context) => {
  const { cluster, bug, operator, plan } = await start(context, 1);
  await cluster.pass(3000);
  bug.nodes = [];
  const [, , third = ""] = namesOn(cluster, shard, 3);
  assert.notEqual(await operator.put("n1", third, "poison"), null);
  bug.nodes = ["n1"];
  for (let start = 0; start < 2; start++) {
    await restart(cluster, ["n1"]);
    const [lost] = (await plan()).shards;
    assert.match(lost?.mayLose ?? "", /with acknowledged writes: n1 cannot rule out/);
    await assert.rejects(namespaceValues(cluster), /may lack some writes/);
  }
});

test("an earlier entry that throws while the state is rebuilt counts as acknowledged", async (context) => {
  const { bug, operator, key, poison, plan, recover, whole } = await start(context, 1);
  bug.hits = ({ payload }) => /poison|acknowledged/.test(Buffer.from(payload).toString());
  await poison();
  assert.equal((await plan()).shards[0]?.halt?.losesAcknowledged, true);
  await recover();
  await whole();
  assert.equal(await operator.get("n1", key), null);
});

test("the plan names a voter that is away, because it may have applied the entry", async (context) => {
  const { cluster, poison, plan } = await start(context, 3);
  await poison();
  cluster.machine("n3").end("killed");
  await cluster.pass(3000);
  assert.match((await plan()).shards[0]?.mayLose ?? "", /n3 may have applied the entry/);
  await cluster.pass(3000);
  await assert.rejects(namespaceValues(cluster), /may lack some writes/);
});

test("a recovery fails if the shard halts again", async (context) => {
  const { bug, operator, poison } = await start(context, 1);
  await poison();
  bug.hits = (_entry, id) => id === shard;
  assert.match(String(await operator.recover("n1")), /has restarted shard 1, but it has halted/);
});

test("the plan names the key of an expiration that halts a shard again", async (context) => {
  const { cluster, operator, second, otherKey, execute } = await start(context, 3);
  context.mock.method(KeyCommands.prototype, "expire", () => assert.fail("a planted bug"));
  const haltedKeys = async () => {
    const keys: string[] = [];
    for (const { id } of cluster.machines) {
      const plan = (await operator.plan(id)) as RecoveryPlan;
      keys.push(String(Buffer.from(plan.shards[0]?.halt?.key ?? [])));
    }
    return keys;
  };
  await execute("n1", make.put(second, "v", { ttlMs: 1000 }));
  await cluster.pass(3000);
  assert.deepEqual(await haltedKeys(), [second, second, second]);
  await operator.put("n1", otherKey, "meanwhile");
  await operator.recover("n1");
  await cluster.pass(5000);
  assert.deepEqual(await haltedKeys(), [second, second, second]);
  assert.ok((await operator.backup("n1")).includes(`${otherKey}=meanwhile`));
});

test("the report of a halt shows neither keys nor values", async (context) => {
  const { cluster, bug, operator, key, otherKey, execute } = await start(context, 1);
  await operator.put("n1", key, "stored secret");
  bug.error = new SyntaxError(`cannot join secret or poison at ${key}, 4711 or "a b"`);
  await execute("n1", make.append(key, "poison"));
  const { error, stack, command } =
    cluster.node("n1").multiRaft.replica(shard)?.halt ?? assert.fail();
  assert.equal(command, "append");
  assert.equal(error, "SyntaxError: cannot join … or … at … … or …");
  assert.match(stack, /^( +at .*\n?)+$/);
  bug.error = new SyntaxError("Cannot convert a value of another row to a BigInt");
  await execute("n1", make.put(otherKey, "poison"));
  const second = cluster.node("n1").multiRaft.replica(other)?.halt?.error;
  assert.equal(second, "SyntaxError: Cannot convert … to a BigInt");
});

test("a failure of the store still ends the process", async (context) => {
  const { bug, poison } = await start(context, 1);
  bug.error = new StoreFailure("io_error", "the disk has failed");
  await assert.rejects(
    poison().then((answer) => Promise.reject(answer)),
    { cause: bug.error },
  );
});
