/** The documents that describe the nodes and shards of a cluster, and their load. */
import { revisionSchema, Type } from "./schema.ts";

const nodeIds = Type.Array(Type.String());

/** Schema of the version of the cluster map. */
export const epochSchema = Type.Counter("Version of the cluster map.");

const standbySchema = Type.Object(
  {
    target: Type.String(),
    chain: Type.String("The folder of the segments in that target."),
    applied: Type.Integer("The last whole segment. 0 while a base is loaded."),
    applying: Type.Integer("The last segment that has begun."),
    point_at: Type.String("The moment that the last whole segment shows."),
    lag_ms: Type.Integer("Its age."),
    follower_silent_ms: Type.Integer("Time since `restore --follow` reported."),
    has_diverged: Type.Optional(
      Type.Boolean("Present while its source may lack changes that it has."),
    ),
  },
  "Present while the cluster is a standby.",
);

/** A node in the answer to GET /v1/cluster. */
export const nodeSchema = Type.Object({
  node_id: Type.String(),
  http_address: Type.String(),
  peer_address: Type.String(),
  zone: Type.String(),
  machine: Type.String("The id of the node, unless it has `--machine`."),
  state: Type.String("active, draining or dead. Replicas leave nodes that are draining or dead."),
  role: Type.String("voter, or reader: a node that receives every shard and never votes."),
  is_connected: Type.Boolean(),
  is_link_unstable: Type.Optional(
    Type.Boolean("Present while the link to it keeps breaking or losing packets."),
  ),
  is_old_copy: Type.Optional(Type.Boolean("Present while it waits with an old copy of its data.")),
  is_banned: Type.Optional(Type.Boolean("Present if a recovery has banned its data directory.")),
  suspicion: Type.Number("Phi-accrual suspicion; 3 means a 0.1 % chance that the node is alive."),
  round_trip_ms: Type.Nullable(Type.Number()),
  feature_level: Type.Nullable(
    Type.Integer(),
    "The highest level that the node agrees to; null while it is away.",
  ),
});

const replicaSchema = Type.Object({
  role: Type.String("Its role in Raft, such as leader."),
  term: Type.Counter("Raft term."),
  commit_index: Type.Counter("Last committed entry."),
  applied_index: Type.Counter("Last applied entry."),
  revision: revisionSchema,
  digest: Type.String("Equal on all replicas at one index."),
  lag_entries: Type.Record(Type.Integer()),
  lag_bytes: Type.Record(Type.Nullable(Type.Integer())),
  used_bytes: Type.Optional(Type.Integer("Of a namespace.")),
  quota_bytes: Type.Optional(Type.Integer("Of a namespace.")),
  is_loading: Type.Optional(Type.Boolean("A restore or an import fills the namespace.")),
});

/** A shard in that answer. */
export const shardSchema = Type.Object({
  shard: Type.Integer(),
  namespace: Type.Optional(Type.String("Its name, if the shard is one.")),
  leader: Type.Nullable(Type.String()),
  leader_unknown_ms: Type.Integer(
    "For how long the answering node has not known the leader; 0 if it knows it.",
  ),
  voters: nodeIds,
  learners: nodeIds,
  empty_voters: Type.Array(
    Type.String(),
    "Voters that run without a complete replica, as far as the answering node knows.",
  ),
  local: Type.Nullable(replicaSchema),
});

/** The answer to GET /v1/cluster. `cluster_id` is empty until the node knows its cluster. */
export const clusterSchema = Type.Object({
  cluster_id: Type.String(),
  node_id: Type.String("The node that answers."),
  is_shared_port: Type.Optional(
    Type.Boolean("Present if other nodes answer at this address, too."),
  ),
  flotilla_version: Type.String("The release that this node runs."),
  epoch: epochSchema,
  feature_level: Type.Integer("Feature level that every node supports; see docs/upgrade.md."),
  replication_factor: Type.Integer("Voters that each shard should have."),
  leader_zones: Type.Array(
    Type.String(),
    "The zones in which leaders should be, the most preferred first.",
  ),
  recommendation: Type.Nullable(
    Type.Object({ add: Type.Integer(), detail: Type.String(), command: Type.String() }),
    "The advice to add shards, with its reason and its command.",
  ),
  restoring_backup_id: Type.Optional(
    Type.String(
      "Present while the restore of this backup is incomplete. `(awaited)` before it begins.",
    ),
  ),
  standby: Type.Optional(standbySchema),
  switchover: Type.Optional(
    Type.Object(
      {
        phase: Type.String("`switched` if the standby has been promoted."),
        standby_id: Type.String("The id of the cluster that takes over."),
        after_promotion: Type.Optional(
          Type.Boolean("True if it was promoted while this one was away."),
        ),
      },
      "Present while a switchover or a promotion has closed the cluster.",
    ),
  ),
  nodes: Type.Array(nodeSchema),
  shards: Type.Array(shardSchema),
});

/** The answer to GET /v1/cluster/tokens. */
export const tokensSchema = Type.Object({
  epoch: epochSchema,
  routing: Type.Array(
    Type.Object({
      prefix: Type.String("Never sent."),
      segments: Type.Nullable(Type.Integer(), "Never sent."),
      shard: Type.Nullable(Type.Integer(), "Never sent."),
    }),
    "Always empty.",
  ),
  shards: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      tokens: Type.Array(Type.Integer(), "Its positions on the ring."),
    }),
  ),
});

/** The answer to GET /v1/cluster/sizes. */
export const sizesSchema = Type.Object({
  shards: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      key_count: Type.Nullable(Type.Integer()),
      size_bytes: Type.Nullable(
        Type.Integer(),
        "Keys, values and their metadata in one replica, before compression.",
      ),
      is_estimate: Type.Boolean("A follower has counted, which may lag."),
    }),
  ),
});

const workSchema = Type.Object({
  latency_buckets: Type.Array(
    Type.Integer(),
    "Number of operations that took at most each of latency_bounds; the last number counts all of them.",
  ),
});

const loadSchema = Type.Object({
  flotilla_version: Type.String("The release that the node runs."),
  uptime_ms: Type.Number(),
  event_loop_busy_ms: Type.Number(
    "Busy time of the event loop. If it grows as fast as uptime_ms, the node is saturated.",
  ),
  processor_ms: Type.Number("Processor time of all threads."),
  machine_idle_ms: Type.Number("Idle time of all processors of the node's machine."),
  machine_processors: Type.Integer(),
  majority_ms: Type.Nullable(
    Type.Number(),
    "Round trip to a majority of voters, in the node's slowest shard.",
  ),
  memory_bytes: Type.Integer("The memory that --memory-budget limits. Mapped files do not count."),
  disk: Type.Nullable(
    Type.Object({
      size_bytes: Type.Integer(),
      free_bytes: Type.Integer(),
      is_low: Type.Optional(Type.Boolean()),
      needed_bytes: Type.Optional(Type.Integer("Free space at which `is_low` ends.")),
    }),
  ),
  reads: workSchema,
  writes: workSchema,
  failed: workSchema,
});

/** The answer to GET /v1/nodes. */
export const loadsSchema = Type.Object({
  latency_bounds: Type.Array(Type.Number()),
  nodes: Type.Array(
    Type.Object({
      node_id: Type.String(),
      load: Type.Nullable(loadSchema, "Null if the node does not answer."),
    }),
  ),
});

const intervalSchema = Type.Object({
  age_ms: Type.Integer("Time from the end of the interval until `at`."),
  duration_ms: Type.Number(),
  reads: workSchema,
  writes: workSchema,
  failed: workSchema,
});

/** The answer to GET /v1/nodes/history. */
export const loadHistorySchema = Type.Object({
  at: Type.String("The time of this answer."),
  latency_bounds: Type.Array(Type.Number()),
  nodes: Type.Array(
    Type.Object({
      node_id: Type.String(),
      intervals: Type.Nullable(Type.Array(intervalSchema), "Null if the node does not answer."),
    }),
  ),
});

/** The answer to GET /v1/debug/slow. */
export const slowRequestsSchema = Type.Object({
  threshold_ms: Type.Number(),
  requests: Type.Array(
    Type.Object({
      at: Type.String(),
      request_id: Type.String(),
      trace_id: Type.Nullable(Type.String()),
      method: Type.String(),
      route: Type.String(),
      status: Type.Integer(),
      duration_ms: Type.Number(),
      stages_ms: Type.Record(Type.Number()),
    }),
  ),
});

const shareOf = (whole: string) =>
  Type.Number({ minimum: 0, maximum: 1, description: `Part of the requests ${whole}.` });

/** The answer to GET /v1/debug/hot-keys. */
export const hotKeysSchema = Type.Object({
  keys: Type.Array(
    Type.Object({
      key: Type.Optional(Type.String()),
      key64: Type.Optional(Type.String()),
      shard: Type.Integer(),
      share: shareOf("for the shard that use this key"),
      shard_share: shareOf("for all shards that use this shard"),
    }),
  ),
});
