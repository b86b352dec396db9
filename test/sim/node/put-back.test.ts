import assert from "node:assert/strict";
import { test } from "node:test";
import { singleItems } from "../../support/watch-items.ts";
import { Scene } from "../copies/scene.ts";
import { Operator } from "../recovery/operator.ts";
import { on } from "./going-back.ts";
import { todayMs } from "./machine.ts";
import { isSettled } from "./scripted-cluster.ts";
import { startReady } from "./transaction-operations.ts";

/** A cluster with a namespace, and functions that copy and restart all its nodes. */
async function start(count: number) {
  const cluster = await startReady(count, { shards: 1, replicationFactor: count });
  const { machines } = cluster;
  machines.forEach((each) => (each.startOfTimeMs = todayMs));
  const scene = {
    cluster,
    token: async (name: string) => (await new Operator(cluster).lock("n1", name, name)) ?? NaN,
    revision: () =>
      on(cluster, "n1", async ({ namespaces }, context) => {
        const call = { step: () => context, timeoutMs: 10_000, isOpen: true };
        return (await (await namespaces.open("default", call)).status(true, call)).revision;
      }),
    /** Copies all disks. The result puts the copies back. */
    snapshot: () => {
      const copies = machines.map(({ disk }) => [disk, disk.copy()] as const);
      return () => copies.forEach(([disk, copy]) => disk.rollBack(copy));
    },
    restart: async (acceptOldCopy: boolean, meanwhile = (): void => {}) => {
      machines.forEach((each) => each.end("killed"));
      meanwhile();
      machines.forEach((each) => each.configure({ acceptOldCopy }));
      await Promise.all(machines.map((each) => each.start()));
      await cluster.until(() => machines.every(isSettled), 30_000);
      await cluster.pass(5000);
    },
    issuer: () => cluster.node("n1").keyspace.ids.issuer,
    undone: (issuer: readonly [number, number, number]) =>
      cluster.nodes.map(({ keyspace }) => keyspace.ids.isUndone(issuer)),
  };
  await scene.revision();
  await cluster.pass(2000);
  return scene;
}

for (const count of [1, 3]) {
  test(`accepted copies of ${count} nodes use no revision and no watch id again`, async () => {
    const { token, revision, snapshot, restart, issuer, undone } = await start(count);
    const rollBack = snapshot();
    const lost = await token("lost");
    const lostIssuer = issuer();
    await restart(true, rollBack);
    assert.deepEqual(undone(lostIssuer), Array(count).fill(true));
    assert.deepEqual(undone(issuer()), Array(count).fill(false));
    // The jump is durable although nobody has written.
    await restart(false);
    assert.ok((await token("new")) > Math.max(lost, 1000 * todayMs));
    assert.ok((await revision()) > 1000 * todayMs);
  });
}

test("a single node that starts from a copy without the flag gives out no token twice", async () => {
  const { cluster, token, revision, snapshot, restart } = await start(1);
  const put = async (name: string) =>
    (await new Scene(cluster).putInNamespace(cluster.machine("n1"), name))?.revision ?? NaN;
  await put("kept");
  const rollBack = snapshot();
  const lost = { token: await token("lost"), revision: await put("lost") };
  await restart(false, rollBack);
  assert.ok((await token("new")) > lost.token);
  assert.ok((await revision()) > lost.revision);
});

test("a node tells the watch ids that its copy lacks from those of earlier starts", async () => {
  const { cluster, token, snapshot, restart, issuer, undone } = await start(1);
  const kept = issuer();
  const rollBack = snapshot();
  await token("same start");
  const ofSameStart = issuer();
  cluster.machine("n1").disk.incarnationStep = 1e9;
  await restart(false);
  assert.deepEqual([kept, ofSameStart].flatMap(undone), [false, false]);
  const ofLaterStart = issuer();
  cluster.machine("n1").disk.incarnationStep = 7;
  await restart(false, rollBack);
  for (let at = 0; at < 20; at++) {
    await token(`new ${at}`);
  }
  assert.deepEqual([kept, ofSameStart, ofLaterStart].flatMap(undone), [false, true, true]);
});

test("a decision resets the open watches of a node that keeps its replicas", async () => {
  const cluster = await startReady(3, { shards: 1, replicationFactor: 1 });
  const scene = new Scene(cluster);
  const [voter] = cluster.node("n1").meta.map?.shards.at(-1)?.voters ?? [];
  const back = cluster.machine(voter ?? assert.fail());
  const here = cluster.machines.find((each) => each !== back) ?? assert.fail();
  const { loop, node } = cluster.process(here.id);
  const mirror = new Set<string>();
  const read = async (): Promise<void> => {
    const filter = { type: "prefix", prefix: new Uint8Array(0) } as const;
    const { signal } = new AbortController();
    const request = { filter, after: null, initial: true, wantPrevious: false, signal };
    for await (const item of singleItems(node.watches.watch(request))) {
      if (item.type === "reset") {
        mirror.clear();
      } else if (item.type === "change") {
        mirror.add(Buffer.from(item.event.key).toString());
      }
    }
  };
  loop.enter("io", () => void read());
  await scene.put(here, "kept");
  const copy = back.disk.copy();
  // The next leader's first entry takes the place of this one, so the log is not too short.
  await scene.put(here, "lost");
  await cluster.until(() => mirror.has("lost"), 1000);
  scene.putBack(back, copy);
  await scene.start(back, true);
  assert.ok(await scene.becomesWhole(20_000));
  await scene.put(here, "new");
  await cluster.until(() => mirror.has("new"), 5000);
  assert.deepEqual([...mirror].sort(), ["kept", "new"]);
});
