import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import type { ShardChange } from "../../server/base/api/operations.ts";
import { reconfigurationFor, withPlan } from "../../server/control/reconfiguration/shards/plans.ts";
import { lackOfDiskSpace } from "../../server/control/reconfiguration/shards/disk-estimate.ts";
import { spaceLimits } from "../../storage/directory/disk-space.ts";
import { idleLoad } from "../support/loads.ts";
import { finish, found } from "../support/maps.ts";

const GiB = 2 ** 30;

/** Returns the objection to a change if every shard has 1 GiB, and n2 can use `usableGiB`. */
function lackOf(map: ClusterMap, wanted: ShardChange, usableGiB: number): string | null {
  const job = finish(withPlan(map, [], reconfigurationFor(map, [], wanted), () => true));
  const sizeBytes = 100 * GiB;
  const disk = { sizeBytes, freeBytes: spaceLimits(sizeBytes).lowBytes + usableGiB * GiB };
  const loads = new Map([[NodeId("n2"), { ...idleLoad, disk }]]);
  return finish(lackOfDiskSpace(map, job, new Map([[ShardId(1), GiB]]), loads));
}

test("a higher factor needs room for the new replicas, and a lower one needs none", () => {
  const [single, up] = [
    found({ shardCount: 9, replicationFactor: 1 }),
    { type: "resize", factor: 3 } as const,
  ];
  assert.match(lackOf(single, up, 5) ?? "", /node n2 needs about 6\d{3}.* can use 5120/);
  assert.equal(lackOf(single, up, 7), null);
  assert.equal(lackOf(found({}), { type: "resize", factor: 1 }, -1), null);
});

test("processes on one disk need room together, and pods with equal volumes do not", () => {
  const single = found({ shardCount: 9, replicationFactor: 1 });
  const map = { ...single, nodes: single.nodes.map((node) => ({ ...node, machine: "m" })) };
  const job = finish(
    withPlan(map, [], reconfigurationFor(map, [], { type: "resize", factor: 3 }), () => true),
  );
  const disk = { sizeBytes: 100 * GiB, freeBytes: spaceLimits(100 * GiB).lowBytes + 7 * GiB };
  const lackWith = (...diskIds: (string | undefined)[]) => {
    const loads = diskIds.map((diskId, at) => {
      return [NodeId(`n${at + 1}`), { ...idleLoad, disk, diskId }] as const;
    });
    return finish(lackOfDiskSpace(map, job, new Map([[ShardId(1), GiB]]), new Map(loads)));
  };
  assert.equal(lackWith(undefined, undefined, undefined), null);
  assert.equal(lackWith("m 1", "m 2", "m 3"), null);
  assert.match(
    lackWith("m 1", "m 1", "m 1") ?? "",
    /\(with n., n. on its disk\) needs about 18\d{3}/,
  );
});

test("new shards need room for one move at a time", () => {
  const add = { type: "add", count: 8, request: "" } as const;
  assert.match(lackOf(found({}), add, 0.5) ?? "", /node n2 needs/);
  assert.equal(lackOf(found({}), add, 1.5), null);
});

test("the only shard stays", () => {
  const removal = { type: "remove", shard: ShardId(1) } as const;
  assert.throws(
    () => reconfigurationFor(found({ shardCount: 1 }), [], removal),
    /is the last shard,/,
  );
});
