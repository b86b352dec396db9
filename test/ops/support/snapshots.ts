import { NodeId, ShardId } from "../../../cluster/types.ts";
import type {
  NodeSnapshot,
  PeerSnapshot,
  ShardSnapshot,
} from "../../../server/telemetry/metrics-source.ts";

/** Returns the snapshot of a follower that is up to date. `changes` replaces some of its fields. */
export function replicaSnapshot(changes: Partial<ShardSnapshot>): ShardSnapshot {
  return {
    shard: ShardId(1),
    role: "follower",
    leader: NodeId("n1"),
    isQuarantined: false,
    term: 3,
    commitIndex: 1000,
    appliedIndex: 1000,
    lastIndex: 1000,
    logEntries: 100,
    pendingProposals: 0,
    deadlineBytes: 0,
    keptAnswerBytes: 0,
    leaderSilenceMs: 20,
    matchIndexes: new Map(),
    spareVoters: null,
    ledger: null,
    ...changes,
  };
}

/** Returns the snapshot of a connected peer. `changes` replaces some of its fields. */
export function peerSnapshot(changes: Partial<PeerSnapshot>): PeerSnapshot {
  return {
    id: NodeId("n2"),
    isConnected: true,
    suspicion: 0.1,
    queuedBytes: 0,
    sentFrames: 10,
    receivedFrames: 11,
    sentBytes: 1000,
    receivedBytes: 1100,
    droppedFrames: 0,
    reconnects: 1,
    ...changes,
  };
}

/**
 * Returns the snapshot of a node in a cluster of three nodes. It has a replica of each shard and
 * leads every third shard.
 */
export function nodeSnapshot(shards: number): NodeSnapshot {
  const n2 = NodeId("n2");
  const n3 = NodeId("n3");
  return {
    epoch: 4,
    featureLevel: 2,
    role: "voter",
    stalenessMs: 0,
    ownership: new Map([
      [NodeId("n1"), 0.34],
      [n2, 0.33],
      [n3, 0.33],
    ]),
    watchers: 2,
    watchCounts: { events: 0, resets: 0 },
    held: { bytes: 300, largestBytes: 200 },
    logDiskBytes: 0,
    snapshotsSending: 0,
    snapshotsReceiving: 0,
    jobs: { active: 0, waiting: 0 },
    isRestoring: false,
    shards: Array.from({ length: shards }, (_, id) =>
      id % 3 === 0
        ? replicaSnapshot({
            shard: ShardId(id),
            role: "leader",
            leaderSilenceMs: null,
            matchIndexes: new Map([
              [n2, 1000],
              [n3, 990],
            ]),
            spareVoters: 1,
            ledger: { parts: 2, decisions: 3, keyLockAgeMs: 1500 },
          })
        : replicaSnapshot({ shard: ShardId(id), leader: n2 }),
    ),
    leaderless: [ShardId(97)],
    peers: [peerSnapshot({ id: n2 }), peerSnapshot({ id: n3 })],
    disk: { sizeBytes: 1e12, freeBytes: 5e11, usedBytes: 1e9, isLow: false },
  };
}
