import assert from "node:assert/strict";
import { cp, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import type { Database, Databases } from "../../storage/disk/database.ts";
import { MemoryDatabase } from "./memory-database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { readApplied } from "./actor.ts";
import { configuration } from "./workload.ts";

const shard = ShardId(1);
const term = Term(1);

for (const folder of ["log", "store"]) {
  for (const fate of ["lost", "older"]) {
    test(`a folder ${folder}/ that is ${fate} is noticed, even without the marker`, async (context) => {
      const parent = await temporaryDirectory(context);
      const [path, older] = [join(parent, "data"), join(parent, "older")];
      await withStore(path, true, create);
      await cp(join(path, folder), older, { recursive: true });
      await withStore(path, true, async (store, state) => {
        await append(store, 1);
        await apply(store, state, 1);
      });
      await rm(join(path, folder), { recursive: true });
      await rm(join(path, "witness"));
      if (fate === "older") {
        await cp(older, join(path, folder), { recursive: true });
      }
      const alone = withStore(path, false, async () => {});
      await assert.rejects(alone, {
        code: "corrupt",
        message: /restore a backup into a new cluster/,
      });
      await withStore(path, true, async (store) => assert.ok(store.hasLostTurns));
    });
  }
}

for (const [which, lost] of [["in the middle", 1] as const, ["at the end", 2] as const]) {
  test(`a batch of the state that is lost ${which} is noticed`, async () => {
    const { store, databases, state } = await gatedStore();
    for (const index of [1, 2]) {
      await append(store, index);
      state.next = index === lost ? "lose" : "write";
      await apply(store, databases.state, index);
    }
    await append(store, 3);
    const [replica] = await new DatabaseLogStore(databases, null).recover();
    assert.equal(replica?.isQuarantined, true);
  });
}

test("turns do not wait for the state, and the log restores a state that was not written", async () => {
  const { store, databases, state } = await gatedStore();
  await append(store, 1);
  state.next = "hang";
  void apply(store, databases.state, 1);
  await setImmediate();
  await append(store, 2);
  const [replica] = await new DatabaseLogStore(databases, null).recover();
  assert.deepEqual(
    [replica?.verdict.type, replica?.appliedIndex, replica?.entries.length],
    ["ok", 0, 2],
  );
});

test("the state waits for the turn that has its entries", async () => {
  const { store, databases, log } = await gatedStore();
  log.next = "hang";
  void append(store, 1);
  void apply(store, databases.state, 1);
  await setImmediate();
  assert.equal(readApplied(databases.state, shard).index, 0);
});

test("recovery completes a turn whose changes have not reached the state", async () => {
  const { store, databases, state } = await gatedStore();
  const batch = store.batch();
  batch.removeShard(shard);
  batch.createShard(ShardId(2), configuration, false);
  state.next = "hang";
  void batch.write();
  await setImmediate();
  const recovered = await new DatabaseLogStore(databases, null).recover();
  assert.deepEqual(
    recovered.map((each) => [each.shard, each.isQuarantined, each.configuration]),
    [[2, false, configuration]],
  );
});

test("a slow batch of the state does not bring back a replica that a later turn removes", async () => {
  const { store, databases, state } = await gatedStore();
  await append(store, 1);
  state.next = "hang";
  const applied = apply(store, databases.state, 1);
  await setImmediate();
  const batch = store.batch();
  batch.removeShard(shard);
  const removed = batch.write();
  await setImmediate();
  state.resume();
  await Promise.all([applied, removed]);
  const recovered = await new DatabaseLogStore(databases, null).recover();
  assert.deepEqual(
    recovered.map((each) => each.shard),
    [],
  );
});

/** A database whose next write can be lost, or hang until `resume` is called. */
class GatedDatabase extends MemoryDatabase {
  next: "write" | "lose" | "hang" = "write";
  resume = (): void => {};

  override batch(): ReturnType<Database["batch"]> {
    const batch = super.batch();
    const write = batch.write.bind(batch);
    batch.write = (sync) => {
      const { next } = this;
      this.next = "write";
      if (next === "hang") {
        return new Promise<void>((resolve) => (this.resume = resolve)).then(() => write(sync));
      }
      return next === "lose" ? Promise.resolve() : write(sync);
    };
    return batch;
  }
}

async function gatedStore(): Promise<{
  store: DatabaseLogStore;
  databases: Databases;
  log: GatedDatabase;
  state: GatedDatabase;
}> {
  const databases = { log: new GatedDatabase(), state: new GatedDatabase() };
  const store = new DatabaseLogStore(databases, null);
  await store.recover();
  await create(store);
  return { store, databases, ...databases };
}

/** Opens a directory of n1, recovers its store and closes it after `use`. */
async function withStore(
  path: string,
  hasPeers: boolean,
  use: (store: DatabaseLogStore, state: Database) => Promise<void>,
): Promise<void> {
  const peers = hasPeers ? ["n2", "n3"].map(NodeId) : [];
  const directory = await DataDirectory.open({
    path,
    nodeId: NodeId("n1"),
    clusterId: null,
    peers,
  });
  try {
    await directory.remember({ clusterId: "blue" });
    const { databases, turnMarker, damage } = directory;
    const store = new DatabaseLogStore(databases, turnMarker, undefined, damage);
    await store.recover();
    await use(store, databases.state);
  } finally {
    await directory.close();
  }
}

function create(store: DatabaseLogStore): Promise<void> {
  const batch = store.batch();
  batch.createShard(shard, configuration, false);
  batch.setHardState(shard, { term, vote: null, commit: LogIndex(0) });
  return batch.write();
}

function append(store: DatabaseLogStore, index: number): Promise<void> {
  const batch = store.batch();
  batch.append(shard, [{ index: LogIndex(index), term, type: "noop", payload: Buffer.of() }]);
  return batch.write();
}

function apply(store: DatabaseLogStore, state: Database, index: number): Promise<void> {
  const batch = store.stateBatch();
  batch.setApplied(shard, { ...readApplied(state, shard), index: LogIndex(index), term });
  return batch.write();
}
