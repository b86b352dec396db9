import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, recoveryJump } from "../../cluster/types.ts";
import { readConfig } from "../../server/base/config/config.ts";
import { backupMonitorOf } from "../../server/control/backup/schedule/monitor.ts";
import { backupName } from "../../server/control/backup/schedule/retention.ts";
import { emptyLedger } from "../../storage/commands/backup-ledger.ts";
import { Prng } from "../support/prng.ts";
import { World } from "./schedule-world.ts";

const minute = 60_000;
const hour = 60 * minute;

test("one node takes each backup, whatever the clocks say, and the oldest are deleted", async () => {
  const world = new World({ skewsMs: [0, 30 * hour, -30 * hour] });
  await world.run(5.5 * hour);
  assert.equal(world.written.length, 6);
  assert.deepEqual([...world.files.keys()], world.written.slice(-3));
  for (const node of world.nodes) {
    const { last, failure } = node.status();
    assert.equal(last?.target, `/b/${world.written.at(-1)}`);
    assert.ok(Math.abs(last.ageMs - hour / 2) < minute, `age ${last.ageMs}`);
    assert.equal(failure, null);
  }
});

test("restarts neither repeat a backup nor postpone it", async () => {
  const world = new World();
  for (let round = 0; round < 15; round++) {
    await world.run(10 * minute);
    world.nodes.forEach((_, at) => world.restart(at));
  }
  assert.equal(world.written.length, 3);
});

test("a backup from a clock in the future does not stop the schedule", async () => {
  const world = new World({ skewsMs: [1000 * hour] });
  await world.run(minute);
  world.restart(0, 0);
  await world.run(minute);
  assert.equal(world.written.length, 2);
  assert.equal(world.files.size, 2);
});

test("another node replaces a node that dies during a backup, and deletes its leftovers", async () => {
  const world = new World();
  world.writeMs = 5 * minute;
  await world.run(2 * minute);
  assert.equal(world.written.length, 1, "a long backup keeps its claim");
  world.kill(0);
  await world.run(2 * minute);
  assert.equal(world.ledger.failure?.node, "n1");
  assert.equal(world.files.size, 2);
  await world.run(5 * minute);
  assert.deepEqual([...world.files.keys()], world.written.slice(1));
  assert.deepEqual(world.events.slice(-1), ["backup_complete"]);
  assert.ok(world.events.includes("backup_failed"));
});

test("a node that stops gives its backup to another node at once", async () => {
  const world = new World();
  world.writeMs = minute;
  await world.run(10_000);
  await world.nodes[0]?.stop();
  await world.run(15_000);
  assert.equal(world.ledger.running?.node, "n2");
});

test("failed attempts delete nothing else, and are repeated ever more rarely", async () => {
  const world = new World();
  await world.run(2.9 * hour);
  const good = [...world.files.keys()];
  world.fault = "verify";
  await world.run(2 * hour);
  assert.deepEqual([...world.files.keys()], good);
  const { failuresInRow = 0, failure } = world.nodes[2]?.status() ?? {};
  assert.ok(failuresInRow >= 10 && failuresInRow <= 15, `${failuresInRow} failures`);
  assert.equal(failure?.reason, "verify has failed");
  world.fault = null;
  await world.run(16 * minute);
  assert.equal(world.ledger.failuresInRow, 0);
});

test("of the attempts that lack lost keys, only the last one stays, and none counts", async () => {
  const world = new World();
  await world.run(2.9 * hour);
  const good = [...world.files.keys()];
  world.fault = "loss";
  await world.run(hour);
  assert.deepEqual([...world.files.keys()], [...good, world.written.at(-1)]);
  assert.equal(world.ledger.failure?.reason, "a key is lost");
  assert.ok(world.ledger.failuresInRow > 2);
});

test("a target that hangs is reported, and gets one call from each node", async () => {
  const world = new World();
  world.fault = "hang";
  await world.run(hour);
  assert.match(world.ledger.failure?.reason ?? "", /no data has moved/);
  assert.equal(world.written.length, 3);
  assert.equal(world.ledger.running, null);
});

test("a backup that exceeds its time limit fails", async () => {
  const world = new World();
  world.writeMs = hour;
  await world.run(21 * minute);
  assert.match(world.ledger.failure?.reason ?? "", /--backup-timeout/);
});

test("a failure of retention is reported, and does not repeat the backup", async () => {
  const world = new World();
  world.fault = "delete";
  await world.run(3.5 * hour);
  assert.equal(world.written.length, 4);
  assert.equal(world.ledger.failuresInRow, 0);
  assert.match(world.ledger.failure?.reason ?? "", /^old backups could not be deleted/);
});

test("retention leaves other clusters, other names and unreadable backups", async () => {
  const world = new World();
  await world.run(minute);
  const complete = {
    state: "complete",
    clusterId: world.clusterId,
    keys: 100,
    revision: 1,
  } as const;
  const others = [
    { ...complete, name: `${world.written[0]}-copy` },
    { ...complete, name: "before-the-upgrade" },
    { ...complete, name: backupName("old", 0, 0), clusterId: "old" },
    { ...complete, name: backupName(world.clusterId, 1, 0), clusterId: "old" },
    { state: "incomplete", name: backupName("old", 1, 0) },
    { state: "incomplete", name: backupName(world.clusterId, 9999, 0) },
    { state: "unreadable", name: backupName(world.clusterId, 0, 0) },
  ] as const;
  others.forEach((other) => world.files.set(other.name, other));
  await world.run(4.5 * hour);
  const expected = [...others.map(({ name }) => name), ...world.written.slice(-3)];
  assert.deepEqual([...world.files.keys()], expected);
});

test("a cluster that has lost its keys keeps the backups that have them", async () => {
  const world = new World();
  await world.run(2.5 * hour);
  const good = [...world.files.keys()];
  world.keys = 0;
  await world.run(5 * hour);
  assert.deepEqual([...world.files.keys()], [...good, ...world.written.slice(-3)]);
});

test("retention keeps its order after a recovery of shard 0 has turned the ledger back", async () => {
  const world = new World();
  await world.run(minute);
  const survivor = world.ledger;
  await world.run(4.5 * hour);
  world.ledger = survivor;
  world.epoch += recoveryJump;
  world.nodes.forEach((_, at) => world.restart(at));
  for (let round = 0; round < 5; round++) {
    await world.run(round === 0 ? minute : hour);
    assert.deepEqual([...world.files.keys()], world.written.slice(-3));
  }
});

test("a backup stays if a recovery of shard 0 has lost the record of its success", async () => {
  const world = new World();
  world.writeMs = minute;
  await world.run(30_000);
  const survivor = world.ledger;
  await world.run(5 * minute);
  world.ledger = survivor;
  world.epoch += recoveryJump;
  world.nodes.forEach((_, at) => world.restart(at));
  await world.run(5 * minute);
  assert.equal(world.recorded.length, 2);
  assert.deepEqual([...world.files.keys()], world.recorded);
  await world.run(2.5 * hour);
  assert.deepEqual([...world.files.keys()], world.recorded.slice(1));
});

test("the schedule waits for the end of a restore, and says so", async () => {
  const world = new World();
  world.obstacle = "a restore is incomplete";
  await world.run(10 * minute);
  assert.deepEqual(world.written, []);
  assert.equal(world.nodes[0]?.status().schedule?.waiting, world.obstacle);
  world.obstacle = null;
  await world.run(minute);
  assert.equal(world.written.length, 1);
});

test("a restore is followed by one backup, even if all nodes restart first", async () => {
  for (const restarts of [false, true]) {
    const world = new World();
    await world.run(minute);
    world.revision = world.restoredRevision = 1000;
    world.nodes.forEach((_, at) => restarts && world.restart(at));
    await world.run(20_000);
    assert.equal(world.recorded.length, 2);
    world.nodes.forEach((_, at) => world.restart(at));
    await world.run(50 * minute);
    assert.equal(world.written.length, 2);
  }
});

test("a changed or emptied target gets one backup soon", async () => {
  const world = new World();
  await world.run(minute);
  for (const at of [2, 1, 0]) {
    world.targets[at] = "/new";
    world.restart(at);
    await world.run(30_000);
    assert.match(world.ledger.scheduled?.target ?? "", /^\/new\//);
  }
  assert.equal(world.written.length, 2);
  world.files.clear();
  world.nodes.forEach((_, at) => world.restart(at));
  await world.run(30 * minute);
  assert.equal(world.written.length, 3);
});

test("nodes with different or broken targets do not take turns for ever", async () => {
  const world = new World();
  await world.run(minute);
  world.targets.splice(1, 2, "/other", "/broken");
  world.nodes.forEach((_, at) => world.restart(at));
  await world.run(5 * minute);
  assert.match(world.details.join(), /failed on n3: write has failed/);
  const { length } = world.written;
  await world.run(45 * minute);
  assert.equal(world.written.length, length);
});

test("a node reports that its target lacks the backup of another node", async () => {
  const world = new World();
  await world.run(5 * minute);
  assert.equal(world.events.includes("backup_failed"), false);
  for (const at of [0, 1, 2]) {
    world.targets[at] = `/own${at}`;
    world.restart(at);
  }
  await world.run(5 * minute);
  assert.match(world.ledger.failure?.reason ?? "", /lacks \/own.*do not share their target/);
  const [{ step }, attempts] = [world.ledger, world.written.length];
  await world.run(30 * minute);
  assert.deepEqual([world.ledger.step, world.written.length], [step, attempts]);
});

test("a target that hangs at the start is reported", async () => {
  const world = new World();
  await world.run(minute);
  world.fault = "hang";
  world.nodes.forEach((_, at) => world.restart(at));
  await world.run(5 * minute);
  assert.match(world.ledger.failure?.reason ?? "", /could not be read: no data has moved/);
});

test("the first keys of a new cluster are saved soon", async () => {
  const world = new World();
  world.keys = 0;
  await world.run(10 * minute);
  assert.equal(world.written.length, 1);
  world.keys = 100;
  await world.run(20_000);
  assert.equal(world.ledger.scheduled?.keys, 100);
  await world.run(50 * minute);
  assert.equal(world.written.length, 2);
});

test("under random faults, the last verified backups are never deleted", async () => {
  for (let seed = 1; seed <= 10; seed++) {
    const prng = new Prng(seed);
    const pick = (count: number) => Math.floor(prng.next() * count);
    const world = new World({ intervalMs: minute, skewsMs: [0, hour, -hour] });
    world.isLost = () => pick(4) === 0;
    for (let round = 0; round < 60; round++) {
      world.writeMs = pick(40_000);
      world.fault = ([null, null, null, "write", "verify", "delete"] as const)[pick(6)] ?? null;
      world.cutOff = pick(6);
      if (pick(4) === 0) {
        world.restart(pick(3));
      }
      await world.run(1000 * pick(90));
      for (const name of world.recorded.slice(-3)) {
        assert.equal(world.files.get(name)?.state, "complete", `seed ${seed}: ${name}`);
      }
    }
    Object.assign(world, { fault: null, cutOff: -1, writeMs: 0, isLost: () => false });
    await world.run(6 * minute);
    assert.ok(world.recorded.length > 10, `seed ${seed}`);
    const complete = [...world.files.values()].filter(({ state }) => state === "complete");
    assert.ok(complete.length <= 4 && world.files.size <= 5, `seed ${seed}: leftovers`);
  }
});

test("bad settings are refused", () => {
  const errorOf = (...flags: string[]) => {
    const reading = readConfig(flags, {}, "1");
    return reading.type === "errors" ? reading.lines.join() : null;
  };
  for (const target of ["", "-", "s3://", "s3:/b", "gs://b/c", "s3://id:secret@b/c", "a\nb"]) {
    assert.match(errorOf(`--backup-target=${target}`) ?? "", /must be the path of/, target);
  }
  assert.match(errorOf('--backup-target="s3://b/c"') ?? "", /--backup-target has quotes/);
  assert.match(errorOf("--backup-target=~/backups") ?? "", /only a shell replaces/);
  for (const flag of ["interval=60", "interval=0s", "interval=1w", "keep=0", "timeout=-1s"]) {
    assert.match(errorOf("--backup-target=/b", `--backup-${flag}`) ?? "", /it must be/, flag);
  }
  assert.match(errorOf("--backup-interval=1h") ?? "", /needs --backup-target/);
  assert.match(errorOf("--data=/d", "--backup-target=/d/b") ?? "", /inside the data directory/);
  assert.equal(errorOf("--data=/d", "--backup-target=/db", "--backup-interval=1d"), null);
  assert.equal(errorOf("--backup-target=s3://bucket"), null);
  const unordered = "--backup-target=s3://fast--use1-az4--x-s3/all";
  assert.match(errorOf(unordered, "--backup-continuous") ?? "", /is in a directory bucket/);
  assert.equal(errorOf(unordered), null);
});

test("a backup warns of a namespace that it lacks, unless that came or went meanwhile", async () => {
  const world = new World();
  const plain = world.shards;
  const setNamespaces = (...names: string[]) => {
    const added = names.map((name, at) => ({ ...plain[0], id: 100 + at, namespace: { name } }));
    world.shards = [...plain, ...(added as never[])];
  };
  world.writeMs = 5 * minute;
  world.storedNamespaces = ["whole"];
  setNamespaces("whole", "loading", "deleted");
  await world.run(2 * minute);
  setNamespaces("whole", "loading", "new");
  await world.run(10 * minute);
  const warnings = world.details.filter((_, at) => world.events[at] === "backup_lacks_namespace");
  assert.equal(warnings.length, 1);
  assert.ok(warnings[0]?.includes(`/b/${world.written[0]} lacks the namespace loading:`));
  assert.equal(world.recorded.length, 1);
});

test("a node with a new disk takes the backup that it learns of late for an old one", () => {
  const node = { nowMs: 0, isCurrent: false, backups: emptyLedger };
  const wallClock = () => 300_000 + node.nowMs;
  const env = { config: {}, log: { info() {} }, onEvent() {}, clock: () => node.nowMs, wallClock };
  const replicas = { multiRaft: { replica: () => ({ raft: { leader: "n1" } }) } };
  const core = {
    ...{ env, replicas, meta: Object.assign(node, { map: null }), leaderOf: () => "n1" },
    ...{ localReads: { keepsUp: () => node.isCurrent }, archiver: { status: () => null } },
    router: { awaitsLevel: false },
  };
  const monitor = backupMonitorOf(core as never, null);
  for (; node.nowMs < 3000; node.nowMs += 100) {
    monitor.tick();
  }
  const scheduled = { target: "/b/1", node: NodeId("n1"), atMs: 0, bytes: 1, keys: 1 };
  Object.assign(node, { isCurrent: true, backups: { ...emptyLedger, step: 2, scheduled } });
  monitor.tick();
  assert.equal(monitor.status().verified?.ageMs, 303_000);
});
