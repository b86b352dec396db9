import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { ClusterMap, MapChange } from "../../cluster/sharding/cluster-map.ts";
import { changeMap } from "../../cluster/sharding/map-change.ts";
import { mapLimits } from "../../cluster/sharding/map-check.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import { namespaceNamed } from "../../cluster/sharding/namespace-changes.ts";
import {
  firstNamespaceShard as first,
  namespaceDefaults,
} from "../../cluster/sharding/namespaces.ts";
import { nextShardId, wasCreated } from "../../cluster/sharding/shard-changes.ts";
import { LogIndex, NodeId, ShardId } from "../../cluster/types.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import {
  absenceMs,
  openingStep,
  failedStartMs,
} from "../../server/control/reconfiguration/namespaces/opening-steps.ts";
import { reconfigurationFor } from "../../server/control/reconfiguration/shards/plans.ts";
import { decodeMetaCommand, encodeMetaCommand } from "../../storage/commands/meta-commands.ts";
import { memoryNamespaceAdmin } from "../server/memory-namespaces.ts";
import { change, finish, found, mapOf, reasonOf } from "../support/maps.ts";

const n1 = NodeId("n1");
const founded = found({ shardCount: 2, tokensPerShard: 2, featureLevel: newestFeatureLevel });
const add = (name: string, settings = namespaceDefaults): MapChange => {
  return { type: "addNamespace", name, settings, node: n1 };
};
const born = change(founded, add("a"));
const shardOf = (map: ClusterMap) => namespaceNamed(map, "a") ?? assert.fail();

/** Returns the next step, if the group has these voters. Null stands for no leader. */
function step(map: ClusterMap, voters: readonly NodeId[] | null, waitedMs = 0, down = "") {
  const rest = { term: 1, commitIndex: LogIndex(1), cost: 1, isJoint: false, learners: [] };
  const group = voters && { ...rest, shard: first, voters, alive: voters, following: voters };
  const reports = { group: () => group, hasLeader: () => group !== null };
  const mayTake = (id: NodeId) => !down.includes(id);
  return finish(openingStep({ map, reports, mayTake, waitedMs }, shardOf(map)));
}

const after = (map: ClusterMap, next: MapChange | null) => change(map, next ?? assert.fail());
const grown = after(born, step(born, [n1]));
const open = after(grown, step(grown, shardOf(grown).voters));

test("a namespace opens only when its group has all voters", () => {
  assert.equal(step(born, null), null);
  assert.equal(shardOf(grown).voters.length, 3);
  assert.equal(step(grown, [n1]), null);
  assert.deepEqual(
    [grown, open].map((map) => shardOf(map).namespace.isOpen),
    [false, true],
  );
});

test("while nodes are down, a namespace opens with a majority of the voters, not with fewer", () => {
  assert.equal(step(born, [n1], 0, "n3"), null);
  assert.equal(step(born, [n1], 2 * failedStartMs, "n2 n3"), null);
  const two = after(born, step(born, [n1], absenceMs, "n3"));
  assert.deepEqual(shardOf(two).voters, ["n1", "n2"]);
  assert.equal(step(two, shardOf(two).voters, 0, "n3")?.type, "openNamespace");
  assert.equal(step(two, shardOf(two).voters)?.type, "setReplicas");
});

test("a stillborn namespace is replaced on another node, and an open one never is", () => {
  const steps = [
    [born, step(born, null, absenceMs + 1, "n1")],
    [born, step(born, null, failedStartMs + 1)],
    [grown, step(grown, [n1], absenceMs + 1, "n3")],
  ] as const;
  for (const [map, next] of steps) {
    const { id, voters, namespace } = shardOf(after(map, next));
    assert.deepEqual([id, namespace], [first + 1, shardOf(born).namespace]);
    assert.notEqual(voters[0], n1);
  }
  assert.match(reasonOf(changeMap(open, add("a"))), /exists already/);
});

test("data shards and namespaces count their ids apart, and reuse none", () => {
  const more = change(open, { type: "addShards", nodes: [n1] });
  assert.deepEqual(
    more.shards.map(({ id }) => id),
    [0, 1, 2, 3, first],
  );
  const fewer = change(
    more,
    ...[ShardId(3), first].map((id) => ({ type: "removeShard", id }) as const),
  );
  assert.deepEqual(
    [3, 4, first, first + 1].map((id) => wasCreated(fewer, ShardId(id))),
    [true, false, true, false],
  );
  const again = change(fewer, add("a"));
  assert.deepEqual([nextShardId(again), shardOf(again).id], [4, first + 1]);
  const last = { ...open, lastShardId: first - 1 };
  assert.match(reasonOf(changeMap(last, { type: "addShards", nodes: [n1] })), /used up/);
});

test("a namespace gets no arcs, and no job removes it", () => {
  const token = open.shards[1]?.tokens[0] ?? assert.fail();
  const move = { id: 9, from: ShardId(1), to: first, arcs: [{ first: token, last: token }] };
  assert.match(reasonOf(changeMap(open, { type: "moveArcs", move })), /two data shards/);
  assert.throws(
    () => reconfigurationFor(open, [], { type: "remove", shard: first }),
    /namespace delete a/,
  );
});

test("wrong names, settings and feature levels are refused, and so are too many namespaces", () => {
  for (const name of ["", ".", "a/b", "a=b", "é", "a\n", "a".repeat(64)]) {
    assert.match(reasonOf(changeMap(founded, add(name))), /name of a namespace/);
  }
  assert.match(reasonOf(changeMap(founded, add("a", { quotaBytes: 0, historyMs: 0 }))), /quota/);
  assert.match(reasonOf(changeMap(found({ featureLevel: 2 }), add("a"))), /feature level 3/);
  const full = change(
    founded,
    ...Array.from({ length: mapLimits.namespaces }, (_, at) => add(`n${at}`)),
  );
  assert.match(reasonOf(changeMap(full, add("a"))), /at most 256 namespaces/);
});

test("maps and changes with namespaces survive their encoding", () => {
  for (const map of [born, open, change(open, { type: "removeShard", id: first })]) {
    assert.deepEqual(mapOf(decodeMap(encodeMap(map))), map);
  }
  const settings = { quotaBytes: 2 ** 50, historyMs: 0 };
  const changes: MapChange[] = [
    add("a"),
    { type: "setNamespace", id: first, settings },
    { type: "openNamespace", id: first },
  ];
  for (const each of changes) {
    const command = { type: "change", change: each, ifEpoch: 1 } as const;
    assert.deepEqual(decodeMetaCommand(encodeMetaCommand(command)), command);
  }
});

test("concurrent requests make one namespace, even if answers of the meta shard are lost", async () => {
  let losses = 0;
  const admin = memoryNamespaceAdmin(founded, (apply) => {
    const outcome = apply();
    if (losses++ % 3 === 0) {
      throw new ServiceError("outcome_unknown", "lost");
    }
    return outcome;
  });
  await Promise.all([admin.put("a", { quotaBytes: 5 }), admin.put("a", { historyMs: 0 })]);
  const all = (await admin.list()).map(({ id, namespace }) => ({ id, ...namespace }));
  assert.deepEqual(all, [{ id: first, name: "a", quotaBytes: 5, historyMs: 0, isOpen: true }]);
  losses = 0;
  assert.deepEqual([await admin.delete("a"), await admin.delete("a")], [true, false]);
});
