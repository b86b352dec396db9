import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterMap, MapChange, MapResult } from "../../cluster/sharding/cluster-map.ts";
import { changeMap, foundingMap } from "../../cluster/sharding/map-change.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { decodeMetaCommand, encodeMetaCommand } from "../../storage/commands/meta-commands.ts";

const nodeOf = (id: string) => {
  const addresses = { peerAddress: `${id}:7080`, httpAddress: `${id}:8080` };
  return { id: NodeId(id), ...addresses, zone: "a", instanceId: id, state: "active" } as const;
};
const join: MapChange = { type: "putNode", node: { ...nodeOf("r1"), role: "reader" } };
const mapOf = (result: MapResult): ClusterMap =>
  result.type === "ok" ? result.map : assert.fail(result.reason);
const reasonOf = (result: MapResult): string => (result.type === "ok" ? "" : result.reason);

function founded(featureLevel: number): ClusterMap {
  const sizes = { shardCount: 1, replicationFactor: 1, tokensPerShard: 4 };
  return mapOf(foundingMap({ clusterId: "c", featureLevel, nodes: [nodeOf("n1")], ...sizes }));
}

test("a reader gets a learner of every shard, also of a later one", () => {
  const shard = { id: ShardId(2), voters: [NodeId("n1")], learners: [], weight: 1, tokens: [] };
  const map = mapOf(changeMap(mapOf(changeMap(founded(3), join)), { type: "putShard", shard }));
  assert.deepEqual(
    map.shards.map(({ learners }) => learners),
    [["r1"], ["r1"], ["r1"]],
  );
});

test("the role survives encoding, and is absent for voters", () => {
  const map = mapOf(changeMap(founded(3), join));
  assert.deepEqual(mapOf(decodeMap(encodeMap(map))), map);
  assert.doesNotMatch(Buffer.from(encodeMap(founded(3))).toString(), /role/);
  const command = { type: "change", change: join, ifEpoch: 1 } as const;
  assert.deepEqual(decodeMetaCommand(encodeMetaCommand(command)), command);
});

test("a map refuses a reader below level 3, and a change of the role", () => {
  assert.match(reasonOf(changeMap(founded(2), join)), /needs feature level 3/);
  const map = mapOf(changeMap(founded(3), join));
  assert.match(reasonOf(changeMap(map, { type: "putNode", node: nodeOf("r1") })), /cannot change/);
});
