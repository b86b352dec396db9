// Reads, waits and watches of a cluster whose standby takes over.
import assert from "node:assert/strict";
import { test } from "node:test";
import { jumped, revisionOfClock } from "../../../cluster/jumps.ts";
import { metaShard, NodeId, Revision, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { ClosureRequest } from "../../../server/base/api/restores.ts";
import type { Consistency, RequestContext } from "../../../server/base/api/service.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { Prng } from "../../support/prng.ts";
import { withCall } from "./calls.ts";
import { on } from "./going-back.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, holdBack, namesOn, startReady, transact, write } from "./transaction-operations.ts";

type Read = (node: ClusterNode, call: Call) => Promise<unknown>;

const seeds = (process.env["SEED"] ?? "1,2").split(",").map(Number);
const boundMs = 300;
const linearizable = { type: "linearizable" } as const;
/** The session of a client that has written to a shard of the successor, which has more of them. */
const successor = jumped(1000, revisionOfClock(Date.UTC(2030, 0)), 0);
const session = new Map([[ShardId(9), Revision(successor)]]);

const step = (cluster: ScriptedCluster, via: string, action: ClosureRequest["action"]) =>
  on(cluster, via, async ({ restorer }, context) => {
    const number = (await restorer.readClosure())?.number ?? 0;
    return restorer.changeClosure({ action, standbyId: "b", number }, context);
  });

/** Resolves to `served`, or to the code of the error. */
function outcomeOf(node: ClusterNode, context: RequestContext, read: Read): Promise<string> {
  return withCall(node, context, new AbortController().signal, (call) => read(node, call)).then(
    () => "served",
    (error: unknown) => (error instanceof ServiceError ? error.code : Promise.reject(error)),
  );
}

function get(key: string, consistency: Consistency): Read {
  return ({ keyspace }, call) =>
    keyspace.query({ type: "get", key: bytes(key) }, consistency, call);
}

function take(waitMs: number): Read {
  const wanted = { prefix: bytes("jobs/"), owner: "me", ttlMs: 1000, waitMs };
  return ({ queues }, call) => queues.take(wanted, call);
}

/** Returns reads that promise a current answer, by their names. */
function readsOf(key: string): Record<string, Read> {
  const success = [{ type: "get", key: bytes(key) }] as const;
  const request = { type: "transaction", compares: [], success, failure: [], fence: null } as const;
  return {
    linearizable: get(key, linearizable),
    lease: get(key, { type: "lease" }),
    session: get(key, { type: "session", revisions: session }),
    bounded: get(key, { type: "stale", maxStalenessMs: boundMs }),
    lock: ({ keyspace }, call) =>
      keyspace.query({ type: "lock", lock: bytes(key) }, linearizable, call),
    transaction: ({ keyspace }, call) => keyspace.execute(request, call),
    take: take(0),
    leases: async ({ namespaces }, call) => (await namespaces.open("shop", call)).leases(call),
  };
}

/** Makes all reads on all nodes at once. Resolves to lines such as `n1 lease served`. */
async function readEverywhere(cluster: ScriptedCluster, reads: Record<string, Read>) {
  const lines: string[] = [];
  let count = 0;
  for (const { id } of cluster.machines) {
    const { loop, node } = cluster.process(id);
    const context = { ...cluster.context(id), deadlineMs: loop.clock() + 1500 };
    for (const [name, read] of Object.entries(reads)) {
      count += 1;
      loop.enter("io", () => {
        void outcomeOf(node, context, read).then((it) => lines.push(`${id} ${name} ${it}`));
      });
    }
  }
  await cluster.until(() => lines.length === count, 20_000);
  return lines;
}

/** Keeps the entries of the meta shard from a node. Returns the function that ends this. */
function blind(cluster: ScriptedCluster, name: string): () => void {
  const { inbox } = cluster.node(name).multiRaft;
  const onFrame = inbox.onFrame.bind(inbox);
  inbox.onFrame = (from, frame) => {
    const messages = frame.messages.filter(({ shard }) => shard !== metaShard);
    onFrame(from, { ...frame, messages });
  };
  return () => (inbox.onFrame = onFrame);
}

/** The faults by which a node may miss the closing. Each returns the function that ends it. */
const faults: Record<string, (cluster: ScriptedCluster, name: string) => () => unknown> = {
  "misses the record": blind,
  "is cut off": (cluster, name) => {
    for (const { id } of cluster.machines.filter((it) => it.id !== name)) {
      cluster.network.cut(id, NodeId(name));
      cluster.network.cut(NodeId(name), id);
    }
    return () => cluster.network.heal();
  },
};

for (const seed of seeds) {
  test(`no read returns an old value once the standby may open (seed ${seed})`, async () => {
    const random = new Prng(seed);
    const cluster = await startReady(4, { shards: 2, replaceAfterMs: 3_600_000 });
    await on(cluster, "n1", ({ reconfigurations }) => reconfigurations.namespaces.put("shop", {}));
    const [key = ""] = namesOn(cluster, ShardId(random.between(1, 2)), 1);
    await on(cluster, "n1", () => transact(cluster, "n1", [write("put", key, "old")]));
    const reads = readsOf(key);
    for (const [fault, begin] of Object.entries(faults)) {
      // These reads also give the leader a lease.
      const before = await readEverywhere(cluster, reads);
      assert.deepEqual(
        before.filter((it) => !it.endsWith("served")),
        [],
      );
      const [victim = "", via = ""] = random.sample(["n1", "n2", "n3", "n4"], 2);
      const end = begin(cluster, victim);
      // The victim may have led the meta shard.
      for (let tries = 0; tries < 5 && !(await on(cluster, via, ({ meta }) => meta.confirm()));) {
        tries += 1;
      }
      await step(cluster, via, "close");
      const { bounded, ...current } = reads;
      const lines = await readEverywhere(cluster, current);
      await cluster.pass(boundMs);
      lines.push(...(await readEverywhere(cluster, { bounded })));
      assert.deepEqual(
        lines.filter((it) => it.endsWith("served")),
        [],
        `${victim} ${fault}`,
      );
      const isSilent = (it: string) => it.startsWith(via) && !it.endsWith("writes_closed");
      assert.deepEqual(lines.filter(isSilent), [], `${victim} ${fault}`);
      end();
      await cluster.pass(3000);
      const stale = await readEverywhere(cluster, { stale: get(key, { type: "stale" }) });
      assert.deepEqual(
        stale.filter((it) => !it.endsWith("served")),
        [],
      );
      await step(cluster, via, "undo").then(() => step(cluster, via, "open"));
    }
  });
}

test("a promotion closes all shards, even if the node that has seen it fails", async () => {
  const cluster = await startReady(3, { shards: 2 });
  const keys = namesOn(cluster, ShardId(1), 1);
  const put = () =>
    on(cluster, "n2", () => transact(cluster, "n2", [write("put", keys[0] ?? "", "1")]));
  const release = holdBack(cluster, "write_gate");
  const { loop, node } = cluster.process("n1");
  loop.enter(
    "io",
    () =>
      void node.restorer.closures
        .closeAsReplaced({ successorId: "b", closing: node.meta.closure?.number ?? 0 })
        .catch(() => {}),
  );
  await cluster.until(() => cluster.node("n2").meta.isClosed(), 5000);
  cluster.machine("n1").end("power");
  release();
  await cluster.pass(8000);
  assert.equal(await put(), "writes_closed");
  await assert.rejects(step(cluster, "n2", "undo"), { code: "cluster_refuses" });
  await step(cluster, "n2", "force_open");
  await cluster.pass(2000);
  assert.equal(await put(), "transaction");
});
