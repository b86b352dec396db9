import assert from "node:assert/strict";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ScrapeState } from "../../../server/telemetry/instruments.ts";
import {
  Observation,
  type ObservationOptions,
  type PeerSnapshot,
  type ReplicaSnapshot,
} from "../../../server/telemetry/observation.ts";
import { ShardObserver } from "../../../server/telemetry/shard-observer.ts";
import { ScriptedCluster } from "../../sim/node/scripted-cluster.ts";

const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
const dataShard = ShardId(1);

/** Returns the state of the simulated node that leads, or that follows, the only data shard. */
export function nodeSnapshot(role: "leader" | "follower" = "follower"): ScrapeState {
  const machine = cluster.machines.find(
    ({ process }) => process?.node.multiRaft.replica(dataShard)?.raft.status().role === role,
  );
  assert.ok(machine?.process);
  const { node, transport, loop } = machine.process;
  const observation = new Observation({
    ...node,
    config: { nodeId: machine.id, shardBytesWarning: Infinity },
    directory: { space: {} },
    transport,
    detector: { suspicion: () => 0 },
    isOldCopy: () => false,
    degradation: { isUnstable: () => false },
    clock: loop.clock,
  } as unknown as ObservationOptions);
  const noBackups = { schedule: null, last: null, verified: null, running: null, failure: null };
  return {
    ...observation.snapshot(),
    parts: node,
    observer: new ShardObserver(() => {}),
    backups: { ...noBackups, failuresInRow: 0, continuous: null },
  };
}

/** Returns a replica of the data shard under the number `shard`, with changes to its status. */
export function replicaSnapshot(
  shard: number,
  role: "leader" | "follower" = "follower",
  changes: Partial<ReplicaSnapshot["status"]> = {},
): ReplicaSnapshot {
  const replica = nodeSnapshot(role).replicas.find((each) => each.shard === dataShard);
  assert.ok(replica);
  return { ...replica, shard: ShardId(shard), status: { ...replica.status, ...changes } };
}

/** Returns the snapshot of the connected peer n2. `changes` replaces some of its fields. */
export function peerSnapshot(changes: Partial<PeerSnapshot>): PeerSnapshot {
  const [peer] = nodeSnapshot().peers;
  assert.ok(peer?.isConnected);
  return { ...peer, id: NodeId("n2"), ...changes };
}
