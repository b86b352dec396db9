import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import { NamespaceHarness, put } from "../../storage/namespace/harness.ts";
import { WatchRig } from "./watch-rig.ts";

/** Opens a stream. `told` resolves to the messages since its last call. */
async function openOnMachine(context: TestContext) {
  const rig = await WatchRig.create(context);
  const lines: string[] = [];
  const watches = rig.stream((message) => {
    const events = message.type === "events" ? message.events : [];
    const changes = events.map((it) => `${it.previous?.modRevision}>${it.current.modRevision}`);
    const number = message.type === "compacted" ? message.compacted : message.revision;
    lines.push(`${message.id} ${message.type} ${changes.join() || number}`);
    return null;
  });
  const add = (id: bigint, startRevision: number) => watches.add(id, rig.watch({ startRevision }));
  const told = async () => {
    await rig.settle();
    return lines.splice(0);
  };
  return { rig, harness: rig.harness, watches, add, told };
}

test("the end of a watch of the future has the present revision", async (context) => {
  const { harness, watches, add, told } = await openOnMachine(context);
  await add(1n, 100);
  harness.run(put("a"));
  assert.deepEqual(await told(), ["1 created 1"]);
  watches.cancel(1n);
  await add(2n, 1);
  watches.cancel(2n);
  assert.deepEqual(await told(), ["1 cancelled 2", "2 created 2", "2 cancelled 2"]);
});

test("a compaction right behind its writes passes only the watches that come later", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  await add(1n, 0);
  assert.deepEqual(await told(), ["1 created 1"]);
  await add(2n, 0);
  ["x", "y", "z"].forEach((value) => harness.run(put("a", value)));
  harness.send({ type: "compact", revision: 4 });
  await add(3n, 3);
  await add(4n, 4);
  assert.deepEqual((await told()).sort(), [
    "1 events undefined>2,2>3,3>4",
    "2 created 1",
    "2 events undefined>2,2>3,3>4",
    "3 compacted 4",
    "3 created 4",
    "4 created 4",
    "4 events undefined>4",
  ]);
});

test("a sweep or a recovery ends the watches that it has passed", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  await add(1n, 0);
  ["x", "y"].forEach((value) => harness.run(put("a", value)));
  harness.send({ type: "compact", revision: 3 });
  harness.lead(1500);
  await add(2n, 0);
  await add(3n, 50);
  assert.deepEqual(await told(), ["1 created 1", "2 created 3", "3 created 3", "1 compacted 3"]);
  const command = { type: "revive" } as const;
  harness.apply([encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command })]);
  assert.deepEqual(await told(), ["2 compacted 1000000003", "3 compacted 1000000003"]);
});

test("a skip keeps the history, and ends only the watches of skipped revisions", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  const far = 2 ** 50;
  harness.send({ type: "skip", revision: far });
  harness.run(put("a", "x"));
  await add(1n, 0);
  await add(2n, 4);
  assert.deepEqual(await told(), ["1 created 2", "2 created 2"], "an empty one does not skip");
  harness.send({ type: "skip", revision: far });
  await harness.restart();
  harness.run(put("a", "y"));
  for (const [id, from] of [2, 3, 5, far].entries()) {
    await add(BigInt(id + 3), from);
  }
  assert.deepEqual((await told()).filter((line) => !line.includes("created")).sort(), [
    `1 events 2>${far + 1}`,
    `2 compacted ${far}`,
    `3 events undefined>2,2>${far + 1}`,
    `4 events 2>${far + 1}`,
    `5 compacted ${far}`,
    `6 events 2>${far + 1}`,
  ]);
  assert.deepEqual(harness.read(2), harness.read(far));
  assert.notDeepEqual(harness.read(2), harness.read(far + 1));
  assert.equal(harness.read(3), "compacted");
  // Clients compute the revision of a compaction, so it may be a skipped one.
  for (const revision of [far - 1000, far + 1]) {
    harness.send({ type: "compact", revision });
    harness.lead(1500);
    assert.partialDeepStrictEqual(harness.machine.status, {
      compacted: revision,
      isSweeping: false,
    });
  }
});

test("a skip ends an open watch that has seen lost revisions", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  const far = 2 ** 50;
  const copy = await NamespaceHarness.create();
  copy.run(put("a", "kept"));
  await add(1n, 0);
  ["kept", "lost"].forEach((value) => harness.run(put("a", value)));
  await told();
  harness.machine = copy.machine;
  harness.send({ type: "skip", revision: far });
  await add(2n, 0);
  harness.run(put("b"));
  assert.deepEqual((await told()).sort(), [
    `1 compacted ${far}`,
    `2 created ${far}`,
    `2 events undefined>${far + 1}`,
  ]);
});

test("skips alone never let the age of the history end a watch", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  const far = 2 ** 50;
  harness.historyMs = 1000;
  harness.run(put("a"));
  [far / 2, far].forEach((revision) => harness.send({ type: "skip", revision }));
  harness.lead(5000);
  await add(1n, 3);
  harness.run(put("b"));
  assert.deepEqual(await told(), [`1 created ${far}`, `1 events undefined>${far + 1}`]);
  harness.lead(5000);
  assert.equal(harness.machine.status.compacted, far + 1);
});

test("an old request for progress gets no revision below the creation of a later watch", async (context) => {
  const { rig, harness, watches, add, told } = await openOnMachine(context);
  await add(1n, 0);
  await told();
  harness.run(put("a"));
  const held = Promise.withResolvers<void>();
  rig.beforeAnswer = () => held.promise;
  await told();
  watches.requestProgress();
  await told();
  harness.run(put("a"));
  await add(2n, 0);
  held.resolve();
  assert.deepEqual(await told(), [
    "2 created 3",
    "1 events undefined>2",
    "1 events 2>3",
    "null progress 3",
  ]);
});

test("a watch from the last revision of an import is compacted, and one from the next works", async (context) => {
  // The source's last revision is 4. It has stored the key, or has deleted another one.
  for (const modRevision of [4, 3]) {
    const { harness, add, told } = await openOnMachine(context);
    const key = Buffer.from("a");
    const value = Buffer.from("v");
    const kvs = [{ key, value, createRevision: 2, modRevision, version: 2, lease: 0n }];
    harness.send({ type: "load_begin" });
    harness.send({ type: "load", leases: [], kvs, quotaBytes: null });
    harness.send({ type: "import_end", revision: 4 });
    await harness.restart();
    await add(1n, 4);
    await add(2n, 5);
    // Clients watch from the revision of a read, so that one must not be compacted.
    assert.deepEqual((await told()).sort(), ["1 compacted 5", "1 created 5", "2 created 5"]);
    harness.run(put("a", "w"));
    await add(3n, 4);
    assert.deepEqual((await told()).sort(), [
      `2 events ${modRevision}>6`,
      "3 compacted 5",
      "3 created 6",
    ]);
    assert.deepEqual(harness.read(modRevision + 1), ["a=v"]);
  }
});
