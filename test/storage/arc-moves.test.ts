import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { withArcsMoved } from "../../cluster/sharding/shard-changes.ts";
import { Revision, ShardId } from "../../cluster/types.ts";
import {
  AlignmentRound,
  type RoundOptions,
} from "../../server/control/reconfiguration/arcs/alignment-round.ts";
import { copyPage } from "../../storage/arcs/pages.ts";
import { firstCursor } from "../../storage/commands/arc-commands.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { chunkKeyOf } from "../../storage/commands/large-commands.ts";
import { StateStore } from "../../storage/state/state-store.ts";
import { stateTable } from "../../storage/state/state-tables.ts";
import { fuzzParameters } from "../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { listed, moves, MovingShards, nameThat, tablesOf } from "./moving-shards.ts";
import { recomputeDigest } from "../support/rows.ts";

const key = nameThat(true, (at) => `k${at}`);
const staying = nameThat(false, (at) => `k${at}`);
const tag = nameThat(true, (at) => `{t${at}}`);
const done = { type: "done" };
const keep = (group: string, ttlMs = 5000) =>
  ({ type: "group_keep", group: bytes(group), ttlMs }) as const;
const member = (name: string, group: string) =>
  make.put(name, "v", { ttlMs: { group: bytes(group) } });
const leftovers: readonly number[] = [
  stateTable.transfer,
  stateTable.movingChanges,
  stateTable.movingGroups,
];

test("a move gives the taker exactly the keys of its arcs, as they were, and leaves nothing", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  donor.apply(Array.from({ length: 3000 }, (_, at) => plain(make.put(`k${at % 2500}`, `v${at}`))));
  const before = await listed(donor);
  const progress: number[] = [];
  assert.deepEqual(
    await shards.run(undefined, { onProgress: ({ rows }) => progress.push(rows) }),
    done,
  );
  const moved = before.filter((line) => moves(line.split(" ")[0] ?? ""));
  assert.deepEqual(await listed(taker), moved);
  assert.deepEqual(
    await listed(donor),
    before.filter((line) => !moved.includes(line)),
  );
  assert.equal(progress.at(-1), moved.length);
  assert.equal(taker.changes.length, 0, "imports make no events");
  assert.ok(taker.machine.revision > 3000);
  for (const shard of [donor, taker]) {
    assert.deepEqual(
      (await tablesOf(shard)).filter((table) => leftovers.includes(table)),
      [],
    );
    assert.equal(await recomputeDigest(shard.machine), shard.machine.digest);
  }
  assert.equal(
    (await donor.rows()).filter((row) => row.startsWith("01")).length,
    2500 - moved.length,
  );
  assert.deepEqual(donor.run(make.put(key, "late")), { type: "moved" });
  assert.deepEqual(taker.run(make.put(staying, "wrong")), { type: "moved" });
  assert.equal((await donor.machine.query({ type: "get", key: bytes(key) })).type, "moved");
});

test("a page reads only the rows that move, and passes no key whose row has gone meanwhile", async (context) => {
  const { donor } = await MovingShards.create();
  const names = Array.from({ length: 100 }, (_, at) => `k${100 + at}`);
  donor.apply(names.map((name) => plain(make.put(name, "v"))));
  await donor.persist();
  const moving = names.filter((name) => moves(name));
  const store = new StateStore(donor.database, donor.machine.shard, null);
  const tables = new Map([[stateTable.keys, { table: stateTable.keys }]]);
  const source = { store, tables, moves: (name) => moves(String(name)) };
  const { mock } = context.mock.method(store, "get");
  // The replica is removed while the page is read.
  mock.mockImplementationOnce(() => null, 3);
  const first = await copyPage(source, firstCursor, 0);
  assert.equal(String(first.next.key), moving[3]);
  const second = await copyPage(source, first.next, 0);
  assert.deepEqual(
    [...first.rows, ...second.rows].map((row) => String(row.key)),
    moving,
  );
  assert.equal(mock.callCount(), moving.length + 1);
});

test("a retry gets its first answer: by request id in the donor, by Idempotency-Key in the taker", async () => {
  const shards = await MovingShards.create();
  const request = { origin: "n2/1/i", sequence: 1, ackedBelow: 0 };
  const idempotency = { key: "once", fingerprint: "f", client: "c" };
  const write = plain(make.increment(key, 1n));
  const [first] = shards.donor.apply([{ ...write, request, idempotency }]);
  await shards.run();
  assert.deepEqual(shards.donor.apply([{ ...write, request, idempotency }]), [
    { ...first, replayed: true },
  ]);
  assert.deepEqual(shards.donor.apply([{ ...write, idempotency }])[0]?.result, { type: "moved" });
  assert.deepEqual(shards.taker.apply([{ ...write, idempotency }]), [{ ...first, replayed: true }]);
  assert.equal(shards.donor.machine.keptAnswerBytes, 16, "only its entry in a page is left");
});

test("a lock keeps its token and its queue, even if a recovery has ended the taker's locks", async () => {
  const shards = await MovingShards.create();
  const held = shards.donor.run(make.acquire(key, "a"));
  assert.ok(held.type === "lock_held");
  shards.donor.run(make.acquire(key, "b"));
  shards.taker.apply([plain({ type: "revive" })], 1e6);
  await shards.run();
  const fence = { lock: bytes(key), token: held.token };
  assert.equal(shards.taker.run(make.put(key, "v", { fence })).type, "put");
  shards.taker.run({ type: "lock_release", lock: bytes(key), owner: "a", token: held.token });
  assert.equal(shards.taker.machine.lockHolder(bytes(key))?.owner, "b");
  assert.equal(shards.donor.machine.deadlineCount, 0);
});

test("a lock that a recovery has ended does not return in the taker", async () => {
  const shards = await MovingShards.create();
  shards.donor.run(make.acquire(key, "a"), { type: "revive" });
  assert.deepEqual(await shards.run(), done);
  assert.equal(shards.taker.machine.lockHolder(bytes(key)), null);
});

for (const ttlMs of [30_000, 100_000]) {
  test(`a time to live of ${ttlMs} ms goes on during the copy, and ends in the taker`, async () => {
    const shards = await MovingShards.create();
    const { donor, taker } = shards;
    donor.run(make.put(key, "v", { ttlMs }));
    await donor.lead(15_000);
    await taker.lead(15_000);
    shards.once("arcs_release", () => Promise.all([donor, taker].map((it) => it.lead(22_000))));
    await shards.run();
    await taker.lead(ttlMs - 100);
    assert.notEqual(taker.machine.get(bytes(key)), null);
    await taker.lead(ttlMs + 200);
    assert.equal(taker.machine.get(bytes(key)), null);
  });
}

test("nothing expires between release and activation, nor right after it", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  donor.run(make.put(key, "v", { ttlMs: 1000 }));
  shards.before = (command) =>
    command.type === "arcs_store" &&
    command.released &&
    Promise.all([donor, taker].map((it) => it.lead(5000)));
  await shards.run();
  await taker.lead(5400);
  assert.notEqual(taker.machine.get(bytes(key)), null);
  await taker.lead(6600);
  assert.deepEqual([donor.expiredCount, taker.expiredCount], [0, 1]);
});

test("a TTL group stays apart from a group of the taker that has the same id", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  const own = `${tag}own`;
  donor.run(keep(`${tag}g`), member(`${tag}a`, `${tag}g`));
  // Both groups begin at revision 1.
  taker.run(keep(own), member(`${own}-key`, own));
  shards.once("arcs_release", () => donor.run(member(`${tag}b`, `${tag}g`)));
  await shards.run();
  taker.run(make.put(`${tag}b`, "free"), make.put(`${own}-key`, "free"));
  taker.run(
    { type: "group_end", group: bytes(`${tag}g`) },
    { type: "group_end", group: bytes(own) },
  );
  assert.deepEqual(
    (await listed(taker)).map((line) => line.split(" ")[0]),
    [`${tag}b`, `${own}-key`],
  );
});

for (const when of ["before", "during"]) {
  test(`a move is refused if a key that has joined ${when} it would leave its TTL group`, async () => {
    const shards = await MovingShards.create();
    const join = () => shards.donor.run(keep(staying), member(key, staying));
    if (when === "before") {
      join();
    } else {
      shards.once("arcs_release", join);
    }
    const end = await shards.run();
    assert.ok(end.type === "refused");
    assert.match(end.reason, new RegExp(`TTL group "${staying}"`));
    assert.equal(shards.donor.run({ type: "group_end", group: bytes(staying) }).type, "delete");
    assert.deepEqual(await shards.run(), done);
  });
}

test("a release waits for key locks, refuses new ones, and lets the transaction end", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  const prepare = (id: string, ...names: string[]): Command => ({
    type: "txn_prepare",
    attempt: { id, stamp: Revision(0), home: ShardId(9) },
    part: {
      type: "transaction",
      compares: [],
      success: names.map((name) => make.put(name, id)),
      failure: [],
    },
    waits: true,
    patienceMs: 1000,
  });
  // One moving key among its locks is enough.
  donor.run(
    prepare(
      "open",
      nameThat(false, (at) => `other${at}`),
      key,
    ),
  );
  let releases = 0;
  shards.before = ({ type }) => {
    if (type === "arcs_release" && ++releases === 3) {
      assert.equal(donor.run(prepare("new", tag)).type, "moved");
      assert.equal(donor.run(prepare("apart", staying)).type, "prepared");
      donor.run({
        type: "txn_finish",
        id: "open",
        commit: { succeeded: true, revision: Revision(99) },
      });
    }
  };
  await shards.run();
  assert.equal(String(taker.machine.get(bytes(key))?.value), "open");
});

/** Opens a move in both shards, for a test that sends the other steps itself. */
async function opened() {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  const move = shards.plan();
  const open = { type: "arcs_open", move, owned: [], routing: [] } as const;
  donor.run({ ...open, owned: [{ first: 0, last: 2 ** 32 - 1 }] });
  taker.run(open);
  const release = () =>
    donor.run({ type: "arcs_release", id: move.id, change: 0 }).status.transfer.stage;
  return { donor, taker, id: move.id, release };
}

test("a key that is only read holds up a release, and a lost mover leaves no refusals", async () => {
  const { donor, release } = await opened();
  const part = { compares: [], success: [{ type: "get", key: bytes(key) }], failure: [] };
  const step = { type: "txn_prepare", part, waits: true, patienceMs: 1000 };
  const prepare = (id: string) => donor.run({ ...step, attempt: { id, stamp: 0, home: 9 } }).type;
  assert.deepEqual([prepare("a"), release(), prepare("b")], ["prepared", "exporting", "moved"]);
  await donor.lead(1200);
  assert.equal(prepare("b"), "prepared");
});

test("a donor does not release more changes than it can return", async () => {
  const { donor, release } = await opened();
  donor.run(make.put(key, "x".repeat(300_000)), make.put(tag, "v"));
  assert.equal(release(), "exporting");
});

test("a shard stores and purges only rows of the moving arcs", async () => {
  const { donor, taker, id, release } = await opened();
  donor.run(make.put(staying, "v"));
  const row = { table: stateTable.chunks, key: bytes(staying), body: bytes("v") };
  const from = taker.run({ type: "arcs_pace", id, bytes: null }).status.transfer.cursor;
  const stored = taker.run({ type: "arcs_store", id, from, to: from, rows: [row], released: null });
  assert.match(String(stored.refusal), /not part of the move/);
  assert.equal(release(), "released");
  const rows = [{ ...row, table: stateTable.keys, body: null }];
  donor.run({ type: "arcs_purge", id, rows, isLast: true });
  assert.notEqual(donor.machine.get(bytes(staying)), null);
});

test("a shard opens no move that is cancelled, or that its arcs or old answers forbid", async () => {
  const idempotency = { key: "once", fingerprint: "f", client: "c" };
  const all = [{ first: 0, last: 2 ** 32 - 1 }];
  for (const [side, owned, earlier, refusal] of [
    ["donor", all, [plain({ type: "arcs_cancel", id: 1 })], /null/],
    ["donor", [{ first: 1, last: 2 ** 32 - 1 }], [], /differ/],
    ["taker", [{ first: 0, last: 0 }], [], /differ/],
    ["donor", all, [{ ...plain(make.put(key, "v")), level: 1, idempotency }], /upgrade/],
  ]) {
    const shards = await MovingShards.create();
    earlier.forEach((envelope) => shards[side].apply([envelope]));
    const answer = shards[side].run({ type: "arcs_open", move: shards.plan(), owned, routing: [] });
    assert.equal(answer.status.transfer, null);
    assert.match(String(answer.refusal), refusal);
  }
});

test("claims, uploads and chunks move, and the donor answers nothing about them", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  const upload = { key: bytes(key), id: "0".repeat(32) };
  const chunks = Array.from({ length: 20 }, (_, index) => ({ ...upload, index }));
  const isMoving = (it) => taker.machine.ownership.owns(chunkKeyOf(it));
  donor.run(...chunks.map((it) => ({ type: "chunk_put", ...it, bytes: bytes("v") })));
  donor.run({ type: "upload_begin", ...upload, chunks: 20 }, make.put(key, "job"));
  donor.run({ type: "take", key: bytes(key), owner: "w", ttlMs: 1000 });
  const fence = { lock: bytes(key), token: donor.machine.lockHolder(bytes(key)).token };
  await shards.run();
  const chunk = { type: "chunk", ...chunks.find(isMoving) };
  assert.equal(String(Buffer.from((await taker.machine.query(chunk)).bytes)), "v");
  assert.equal(
    (await taker.machine.large.chunks.list(null, 99)).length,
    chunks.filter(isMoving).length,
  );
  assert.equal(taker.machine.large.uploads.stageOf(upload), "open");
  taker.run(make.delete(key, { fence }));
  assert.equal(taker.machine.lockHolder(bytes(key)), null, "the claim ends with its job");
  assert.equal(donor.run(make.put(staying, "v", { fence })).type, "moved");
  for (const query of [
    chunk,
    { type: "upload", ...upload },
    { type: "lock", lock: bytes(key) },
    { type: "get_many", keys: [bytes(staying), bytes(key)], bytesMax: 99 },
  ]) {
    assert.equal((await donor.machine.query(query)).type, "moved", query.type);
  }
});

test("writers that are faster than the copy are slowed, and freed if the mover has gone", async () => {
  const shards = await MovingShards.create();
  const { donor } = shards;
  const value = "x".repeat(100_000);
  let written = 0;
  let refused = 0;
  const abort = new AbortController();
  shards.before = () => {
    for (let count = 0; count < 4; count++) {
      const { type } = donor.run(make.put(`${tag}${written}`, value));
      written += Number(type === "put");
      refused += Number(type === "moved");
    }
    if (refused > 0) {
      abort.abort();
    }
  };
  const move = shards.plan();
  await assert.rejects(shards.run(move, { signal: abort.signal }), { name: "AbortError" });
  donor.run({ type: "arcs_pace", id: move.id, bytes: 0 });
  assert.equal(donor.run(make.put(key, "v")).type, "moved");
  await donor.lead(1200);
  assert.equal(donor.run(make.put(key, "v")).type, "put");
  assert.deepEqual(await shards.run(move), done);
  assert.equal((await listed(shards.taker)).length, written + 1);
});

test("the donor keeps its rows if they differ from those that the taker has received", async () => {
  const shards = await MovingShards.create();
  shards.donor.run(make.put(key, "v"), make.put(tag, "v"));
  shards.before = (command) => command.type === "arcs_store" && (command.rows as unknown[]).pop();
  const abort = new AbortController();
  const onProgress = ({ waiting }: { waiting: string | null }) => waiting && abort.abort(waiting);
  await assert.rejects(shards.run(undefined, { signal: abort.signal, onProgress }), /differ/);
  await shards.donor.persist();
  assert.equal((await shards.donor.rows()).filter((row) => row.startsWith("01")).length, 2);
});

for (const hasTaker of [true, false]) {
  test(`a map that has forgotten a release ${hasTaker ? "learns it" : "and its taker gets the arcs back"}`, async () => {
    const shards = await MovingShards.create();
    const { donor, taker, options } = shards;
    donor.run(make.put(key, "v"), make.put(staying, "v"));
    const move = shards.plan();
    await assert.rejects(
      shards.run(move, { publish: () => Promise.reject(new Error("lost")) }),
      /lost/,
    );
    const known = options.map().shards.slice(0, hasTaker ? 2 : 1);
    let map = { epoch: 100, shards: known } as unknown as ClusterMap;
    const propose: RoundOptions["propose"] = (command) => {
      const isMove = command.type === "change" && command.change.type === "moveArcs";
      const changed = isMove ? withArcsMoved(map, move) : {};
      if (typeof changed === "string") {
        return Promise.resolve({ type: "refused", epoch: map.epoch, reason: changed });
      }
      map = { ...map, ...changed, epoch: map.epoch + 1 };
      return Promise.resolve({ type: "changed", epoch: map.epoch });
    };
    const attempt = hasTaker ? move : null;
    const parts = { ...options, map: () => map, attempt: () => attempt, recoveryFloor: () => 0 };
    const { signal } = new AbortController();
    const align = () => new AlignmentRound({ ...parts, propose }, signal).run(100);
    for (let round = 0; !(await align()); round++) {
      assert.ok(round < 3);
    }
    if (hasTaker) {
      assert.deepEqual(await shards.run(move), done, "the job ends its move");
    }
    const owner = hasTaker ? taker : donor;
    assert.equal(owner.machine.ownership.lastMove, map.shards.at(-1)?.lastMove ?? 0);
    assert.equal(owner.run(make.delete(key)).type, "delete");
    assert.equal(owner.changes.at(-1)?.events[0]?.kind, "delete", "the key was still there");
    assert.equal((await listed(donor)).length, 1);
    assert.deepEqual(
      (await tablesOf(donor)).filter((table) => leftovers.includes(table)),
      [],
    );
  });
}

const name = fc.integer({ min: 0, max: 7 }).map((at) => `{t${at}}`);
const write = fc.oneof(
  fc.tuple(name, fc.nat(9)).map(([it, value]) => make.put(it, String(value))),
  name.map((it) => make.increment(it, 1n)),
  name.map((it) => make.delete(it)),
  name.map((it) => make.touch(it, 1e6)),
  name.map((it) => keep(`${it}g`, 1e6)),
  name.map((it) => member(`${it}m`, `${it}g`)),
  name.map((it) => ({ type: "group_end", group: bytes(`${it}g`) }) as const),
  fc.tuple(name, fc.constantFrom("a", "b")).map(([it, owner]) => make.acquire(it, owner)),
  name.map((it) => ({ type: "lock_release", lock: bytes(it), owner: "a", token: null }) as const),
);
const step = fc.record({
  writes: fc.array(write, { maxLength: 5 }),
  event: fc.constantFrom("none", "none", "restart", "repeat", "cancel", "new mover"),
});

test("a mover that was refused activates the arcs if another mover has released them", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  donor.run(make.put(key, "v"));
  const earlier = shards.plan();
  const move = shards.plan();
  const cancel = { type: "arcs_cancel", id: earlier.id } as const;
  taker.run({ type: "arcs_open", move: earlier, owned: [], routing: [] });
  shards.once("arcs_cancel", async () => {
    taker.run(cancel);
    taker.run({ ...cancel, type: "arcs_purge", rows: [], isLast: true });
    shards.before = (command) => {
      assert.ok(command.type !== "arcs_store" || command.released === null, "the mover dies");
    };
    await assert.rejects(shards.run(move), /the mover dies/);
    shards.before = () => {};
  });
  const stuck = new AbortController();
  let reports = 0;
  const onProgress = () => ++reports > 50 && stuck.abort();
  assert.deepEqual(await shards.run(move, { onProgress, signal: stuck.signal }), done);
  assert.equal((await listed(taker)).length, 1);
});

test("a read over shards is repeated if its keys have been away, whatever has moved since", async () => {
  const shards = await MovingShards.create();
  const { donor, taker } = shards;
  const success = [{ type: "get", key: bytes(key) } as const];
  const part = { type: "transaction", compares: [], success, failure: [] } as const;
  const first = await donor.machine.query({ type: "txn_judge", part });
  assert.ok(first.type === "txn_judge");
  await shards.run();
  taker.run(make.put(key, "comes and goes"));
  taker.run(make.delete(key));
  await shards.run(shards.plan(true));
  await shards.run({ ...shards.plan(), arcs: [{ first: 2 ** 32 - 2, last: 2 ** 32 - 1 }] });
  const { marks, appliedIndex: since } = first;
  const second = await donor.machine.query({ type: "txn_recheck", part, marks, since });
  assert.ok(second.type === "txn_recheck" && !second.isUnchanged);
});

test("two shards that move arcs to and fro answer like one shard", async () => {
  const property = fc.property(fc.array(step, { minLength: 10, maxLength: 40 }), async (steps) => {
    const shards = await MovingShards.create();
    const { donor, taker } = shards;
    const model = await ShardHarness.create();
    const follower = (await MovingShards.create()).donor;
    // The follower writes its rows at other entries, and must still reach the donor's digest.
    const apply = donor.applyEntry.bind(donor);
    donor.applyEntry = (payload) => {
      follower.applyEntry(payload);
      return apply(payload);
    };
    const left = [...steps];
    let isBack = false;
    let isCancelled = false;
    let abort = new AbortController();
    shards.before = async () => {
      const { writes = [], event = "none" } = left.shift() ?? {};
      for (const command of writes) {
        const owners = taker.machine.ownership.row.arcs === null ? [donor] : [donor, taker];
        const results = owners.map((it) => it.run(command).type).filter((type) => type !== "moved");
        assert.deepEqual(results, results.length === 0 ? [] : [model.run(command).type]);
      }
      for (const shard of event === "restart" ? [donor, taker] : []) {
        await shard.persist();
        await shard.restart();
      }
      (event === "repeat" ? shards.sent : []).forEach(({ shard, command }) => shard.run(command));
      isCancelled ||= event === "cancel";
      if (event === "new mover") {
        abort.abort();
      }
    };
    for (let move = shards.plan(); left.length > 0 || abort.signal.aborted;) {
      abort = new AbortController();
      const control = { signal: abort.signal, isCancelled: () => isCancelled };
      const end = await shards
        .run(move, control)
        .catch((error: unknown) => assert.equal(error, abort.signal.reason));
      if (end !== undefined) {
        assert.notEqual(end.type, "refused");
        isBack = isBack !== (end.type === "done");
        isCancelled = false;
        abort = new AbortController();
        move = shards.plan(isBack);
      }
    }
    const valuesOf = async (shard: ShardHarness) =>
      (await listed(shard)).map((line) => line.replace(/ \d+ \d+ (\d+)$/, " $1"));
    assert.deepEqual(
      [...(await valuesOf(donor)), ...(await valuesOf(taker))].sort(),
      (await valuesOf(model)).toSorted(),
    );
    assert.equal(
      donor.machine.deadlineCount + taker.machine.deadlineCount,
      model.machine.deadlineCount,
    );
    assert.equal(follower.machine.digest, donor.machine.digest);
  });
  await fc.assert(property, fuzzParameters(40));
});
