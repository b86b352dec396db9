import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { firstFeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { MapChange } from "../../cluster/sharding/cluster-map.ts";
import {
  type Reconfiguration,
  reconfigurationLimits,
  newReconfiguration,
} from "../../cluster/sharding/reconfiguration.ts";
import { encodeMap } from "../../cluster/sharding/map-json.ts";
import { NodeId, Revision, ShardId } from "../../cluster/types.ts";
import {
  decodeMetaCommand,
  decodeMetaOutcome,
  encodeMetaCommand,
  encodeMetaOutcome,
  type MapCommand,
  type MetaOutcome,
} from "../../storage/commands/meta-commands.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import { founding, MetaHarness, node } from "./meta-harness.ts";
import { comparable } from "../support/comparable.ts";
import { fuzzParameters } from "../support/seed.ts";
import { recomputeDigest } from "../support/rows.ts";

const drain: MapChange = { type: "putNode", node: { ...node(2), state: "draining" } };

function change(step: MapChange, ifEpoch: number | null = null): MapCommand {
  return { type: "change", change: step, ifEpoch };
}

describe("the state machine of the meta shard", () => {
  it("founds a cluster once", async () => {
    const harness = await MetaHarness.create();
    assert.equal(harness.machine.map, null);
    const [before] = harness.run(change(drain));
    assert.deepEqual(before, {
      type: "refused",
      epoch: 0,
      reason: "the cluster is not founded yet",
    });
    const map = founding();
    const outcomes = harness.run({ type: "found", map }, { type: "found", map });
    assert.deepEqual(outcomes, [
      { type: "changed", epoch: 1 },
      { type: "refused", epoch: 1, reason: "the cluster is founded already" },
    ]);
    assert.deepEqual(harness.machine.map, map);
    assert.deepEqual(harness.maps, [map]);
  });

  it("increments the epoch with each change, and refuses a change that is based on an old map", async () => {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding() });
    const grow: MapChange = { type: "putNode", node: { ...node(4), state: "active" } };
    assert.deepEqual(harness.run(change(drain, 1), change(grow, 1), change(grow)), [
      { type: "changed", epoch: 2 },
      { type: "stale", epoch: 2 },
      { type: "changed", epoch: 3 },
    ]);
    assert.equal(harness.machine.revision, 3);
    assert.deepEqual(
      harness.maps.map((map) => map.epoch),
      [1, 2, 3],
    );
  });

  it("refuses a change that would make the map unusable, and keeps the map", async () => {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding() });
    const [outcome] = harness.run(change({ type: "removeNode", id: NodeId("n1") }));
    assert.equal(outcome?.type, "refused");
    assert.equal(harness.machine.map?.epoch, 1);
    assert.equal(harness.machine.revision, 1);
  });

  it("refuses routing rules, and keeps the map", async () => {
    const harness = await withMap();
    const routing = [{ type: "shard", prefix: "logs/", shard: ShardId(1) }] as const;
    assert.deepEqual(harness.run(change({ type: "setRouting", routing })), [
      { type: "refused", epoch: 1, reason: "routing rules are not supported" },
    ]);
  });

  it("has the same state after a restart and after a snapshot", async () => {
    const harness = await MetaHarness.create();
    harness.run({ type: "found", map: founding() }, change(drain));
    await harness.persist();
    const { map, digest, appliedIndex } = harness.machine;
    const reopened = harness.open();
    assert.deepEqual(reopened.map, map);
    assert.equal(reopened.digest, digest);
    assert.equal(await recomputeDigest(reopened), digest);

    const other = await harness.copy();
    assert.deepEqual(other.machine.map, map);
    assert.deepEqual(other.maps, [map]);
    assert.equal(other.machine.digest, digest);
    assert.equal(other.machine.appliedIndex, appliedIndex);
  });
});

/** The move of a replica of shard 1 from n3 to n4. */
const replaceN3 = { shard: ShardId(1), from: [NodeId("n3")], to: [NodeId("n4")] };

function store(job: Reconfiguration, ifEpoch: number, step: MapChange | null = null): MapCommand {
  return { type: "job", job, change: step, ifEpoch };
}

async function withMap(featureLevel = newestFeatureLevel): Promise<MetaHarness> {
  const harness = await MetaHarness.create();
  harness.run({ type: "found", map: founding(featureLevel) });
  return harness;
}

describe("the table of jobs", () => {
  it("stores the next step of a job and a change of the map together, once", async () => {
    const harness = await withMap();
    const job = newReconfiguration(1, "drain", NodeId("n3"), [replaceN3]);
    const begin = store(job, 1, drain);
    assert.deepEqual(harness.run(begin, begin), [
      { type: "changed", epoch: 2 },
      { type: "stale", epoch: 2 },
    ]);
    const [stored] = harness.machine.reconfigurations;
    assert.deepEqual(stored, { ...job, step: 1 });
    const next = store({ ...stored, state: "done" }, 2);
    assert.deepEqual(harness.run(next, next), [
      { type: "changed", epoch: 2 },
      { type: "stale", epoch: 2 },
    ]);
    assert.equal(harness.machine.reconfigurations[0]?.state, "done");
    const revived = store({ ...stored, step: 2 }, 2);
    assert.equal(harness.run(revived)[0]?.type, "stale", "an ended job never changes again");
  });

  it("keeps a job that changes shards and a restore apart, whichever comes first", async () => {
    const arcs = [{ first: 1, last: 2 ** 32 - 1 }];
    const ends = { from: ShardId(1), to: ShardId(2) };
    const job: Reconfiguration = {
      ...newReconfiguration(1, "remove_shard", null, []),
      ring: {
        request: null,
        count: 0,
        shards: [ends.from],
        keys: 3,
        bytes: 2 ** 40,
        transfers: [{ ...ends, hashes: 9, state: "moving" }],
        attempt: {
          move: { ...ends, id: 1, arcs },
          stage: "copying",
          isReleased: false,
          keys: 1,
          bytes: 2,
        },
      },
    };
    const names = { backupId: "b", run: "r", lineage: "" };
    const mark = {
      ...names,
      step: 1,
      phase: "checking",
      attempt: 1,
      keys: 0,
      revision: Revision(0),
    } as const;
    const restore = { type: "restore", mark, access: null } as const;
    const moving = await withMap();
    assert.match(
      JSON.stringify(moving.run(store(job, 1), restore)),
      /"changed".*job 1 changes the shards/,
    );
    assert.deepEqual(moving.machine.reconfigurations, [{ ...job, step: 1 }]);
    const restoring = await withMap();
    assert.match(
      JSON.stringify(restoring.run(restore, store(job, 1))),
      /"changed".*a restore has begun/,
    );
  });

  it("changes nothing when the map refuses its part", async () => {
    const harness = await withMap();
    const remove: MapChange = { type: "removeNode", id: NodeId("n1") };
    const [outcome] = harness.run(
      store(newReconfiguration(1, "remove", NodeId("n1"), []), 1, remove),
    );
    assert.equal(outcome?.type, "refused");
    assert.deepEqual(harness.machine.reconfigurations, []);
  });

  it("refuses jobs while a node may run the previous release", async () => {
    const harness = await withMap(firstFeatureLevel);
    const [outcome] = harness.run(store(newReconfiguration(1, "balance", null, []), 1));
    assert.ok(outcome?.type === "refused" && outcome.reason.includes("older release"));
  });

  it("keeps a long job that ends after many newer ones", async () => {
    const harness = await withMap();
    const long = { ...newReconfiguration(1, "resize", null, []), resize: { from: 1, to: 3 } };
    harness.run(store(long, 1));
    for (let id = 2; id <= reconfigurationLimits.ended + 5; id++) {
      harness.run(
        store({ ...newReconfiguration(id, "balance", null, [replaceN3]), state: "done" }, 1),
      );
    }
    harness.run(store({ ...long, step: 1, state: "done" }, 1));
    const [oldest] = harness.machine.reconfigurations;
    assert.deepEqual([oldest?.id, oldest?.state], [1, "done"]);
    assert.equal(harness.machine.reconfigurations.length, reconfigurationLimits.ended);
  });

  it("keeps the latest ended jobs, even after a restart and in a snapshot", async () => {
    const harness = await withMap();
    for (let id = 1; id <= reconfigurationLimits.ended + 5; id++) {
      harness.run(
        store({ ...newReconfiguration(id, "balance", null, [replaceN3]), state: "done" }, 1),
      );
    }
    const kept = harness.machine.reconfigurations.map(({ id }) => id);
    assert.equal(kept.length, reconfigurationLimits.ended);
    assert.equal(kept.at(-1), reconfigurationLimits.ended + 5);
    await harness.persist();
    const reopened = harness.open();
    assert.deepEqual(reopened.reconfigurations, harness.machine.reconfigurations);
    assert.equal(await recomputeDigest(reopened), harness.machine.digest);
    assert.deepEqual(
      (await harness.copy()).machine.reconfigurations,
      harness.machine.reconfigurations,
    );
  });

  it("limits the number of active jobs", async () => {
    const harness = await withMap();
    for (let id = 1; id <= reconfigurationLimits.active; id++) {
      assert.equal(
        harness.run(store(newReconfiguration(id, "balance", null, []), 1))[0]?.type,
        "changed",
      );
    }
    const [outcome] = harness.run(
      store(newReconfiguration(reconfigurationLimits.active + 1, "balance", null, []), 1),
    );
    assert.equal(outcome?.type, "refused");
  });
});

const nodeIds = fc.integer({ min: 1, max: 6 }).map((number) => NodeId(`n${number}`));
const anyShardId = fc.integer({ min: 0, max: 6 }).map(ShardId);
const replicas = {
  id: anyShardId,
  voters: fc.array(nodeIds, { maxLength: 4 }),
  learners: fc.array(nodeIds, { maxLength: 2 }),
};
const anyChange: fc.Arbitrary<MapChange> = fc.oneof(
  fc.record({
    type: fc.constant("putNode" as const),
    node: fc.record({
      id: nodeIds,
      peerAddress: fc.constantFrom("a:1", "b:2", "nonsense"),
      httpAddress: fc.constantFrom("a:3", "b:4", ""),
      zone: fc.string({ maxLength: 8 }),
      instanceId: fc.constantFrom("i1", "i2", "not an id"),
      state: fc.constantFrom("active" as const, "draining" as const, "dead" as const),
    }),
  }),
  fc.record({ type: fc.constant("removeNode" as const), id: nodeIds }),
  fc.record({
    type: fc.constant("setReplicas" as const),
    replicas: fc.array(fc.record(replicas), { maxLength: 3 }),
  }),
  fc.record({
    type: fc.constant("putShard" as const),
    shard: fc.record({
      ...replicas,
      weight: fc.integer({ min: 0, max: 20 }),
      tokens: fc.array(fc.integer({ min: 0, max: 2 ** 32 - 1 }), { maxLength: 5 }),
    }),
  }),
  fc.record({ type: fc.constant("removeShard" as const), id: anyShardId }),
  fc.record({
    type: fc.constant("setRouting" as const),
    routing: fc.array(
      fc.oneof(
        fc.record({ type: fc.constant("hash" as const), prefix: fc.string({ maxLength: 5 }) }),
        fc.record({
          type: fc.constant("segments" as const),
          prefix: fc.string({ maxLength: 5 }),
          count: fc.integer({ min: 0, max: 20 }),
        }),
        fc.record({
          type: fc.constant("shard" as const),
          prefix: fc.string({ maxLength: 5 }),
          shard: anyShardId,
        }),
      ),
      { maxLength: 4 },
    ),
  }),
  fc.record({
    type: fc.constant("setReplicationFactor" as const),
    replicationFactor: fc.integer({ min: 0, max: 10 }),
  }),
  fc.record({
    type: fc.constant("raiseFeatureLevel" as const),
    featureLevel: fc.integer({ min: firstFeatureLevel + 1, max: newestFeatureLevel }),
  }),
);

describe("meta commands", () => {
  it("are read back as they were written", async () => {
    const ifEpoch = fc.option(fc.nat());
    await fc.assert(
      fc.property(anyChange, ifEpoch, (step, epoch) => {
        const command = change(step, epoch);
        assert.deepEqual(
          comparable(decodeMetaCommand(encodeMetaCommand(command))),
          comparable(command),
        );
      }),
      fuzzParameters(1000),
    );
    const found: MapCommand = { type: "found", map: founding() };
    assert.deepEqual(decodeMetaCommand(encodeMetaCommand(found)), found);
    const moving = { ...replaceN3, state: "moving" as const, waiting: "n4 is down" };
    const job = store(
      { ...newReconfiguration(7, "replace", NodeId("n3"), []), moves: [moving] },
      9,
      drain,
    );
    assert.deepEqual(decodeMetaCommand(encodeMetaCommand(job)), job);
  });

  it("that are damaged are refused with a CodecError or mean something else, but never crash", async () => {
    await fc.assert(
      fc.property(anyChange, fc.nat(), fc.nat({ max: 255 }), (step, position, byte) => {
        const bytes = Buffer.from(encodeMetaCommand(change(step)));
        bytes[position % bytes.length] = byte;
        try {
          decodeMetaCommand(bytes);
        } catch (error) {
          assert.ok(error instanceof CodecError);
        }
      }),
      fuzzParameters(3000),
    );
  });

  it("lead to the same bytes on every replica", async () => {
    await fc.assert(
      fc.property(fc.array(anyChange, { maxLength: 20 }), async (steps) => {
        const left = await MetaHarness.create();
        const right = await MetaHarness.create();
        const commands: readonly MapCommand[] = [
          { type: "found", map: founding() },
          ...steps.map((step) => change(step)),
        ];
        const together = left.run(...commands);
        const apart = commands.flatMap((command) => right.run(command));
        assert.deepEqual(apart, together);
        assert.equal(right.machine.digest, left.machine.digest);
        assert.ok(left.machine.map !== null);
        assert.ok(right.machine.map !== null);
        assert.deepEqual(encodeMap(right.machine.map), encodeMap(left.machine.map));
        const changes = together.filter((outcome) => outcome.type === "changed");
        assert.equal(left.machine.map.epoch, changes.length);
      }),
      fuzzParameters(50),
    );
  });

  it("outcomes are read back as they were written", () => {
    const outcomes: readonly MetaOutcome[] = [
      { type: "changed", epoch: 7 },
      { type: "stale", epoch: 0 },
      { type: "refused", epoch: 3, reason: "no" },
    ];
    for (const outcome of outcomes) {
      assert.deepEqual(decodeMetaOutcome(encodeMetaOutcome(outcome)), outcome);
    }
  });
});
