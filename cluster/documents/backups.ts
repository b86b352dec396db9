/** The documents of backups and recoveries. */
import { revisionSchema, Type } from "./schema.ts";

const eventSchema = { node_id: Type.String(), at: Type.Time(), age_ms: Type.Integer() };
const backupSchema = Type.Object({
  ...eventSchema,
  kind: Type.Unsafe<"scheduled" | "manual">(
    Type.String("scheduled: a node has verified it. manual: a client has reported it."),
  ),
  target: Type.String(),
  size_bytes: Type.Integer(),
  key_count: Type.Integer(),
});

const continuousSchema = Type.Object(
  {
    days: Type.Integer("Its retention."),
    interval_ms: Type.Integer("Time between two segments."),
    encrypted: Type.Boolean(),
    now: Type.Time("The time of day on this node."),
    point_at: Type.Nullable(Type.Time(), "The newest moment whose state can be restored."),
    age_ms: Type.Integer("The age of the last such moment, or of this node."),
    waiting: Type.Nullable(Type.String(), "Why that moment does not advance."),
    branch_number: Type.Nullable(
      Type.Integer(),
      "The branch of its history that the cluster writes.",
    ),
    promoted_standby_id: Type.Nullable(
      Type.String("A standby whose promotion has not closed this cluster."),
    ),
  },
  "Continuous backup. Absent if it is off.",
);

const periodsSchema = Type.Object(
  {
    periods: Type.Array(
      Type.Object({
        cluster_id: Type.String(),
        history: Type.String("Names its cluster and branch in `--cluster`."),
        from: Type.Time("The start of the period."),
        until: Type.Time("The end of the period."),
        target: Type.String("The folder of its segments."),
      }),
      "The times in which any moment can be restored, oldest first.",
    ),
    problems: Type.Array(Type.String(), "Missing and unreadable segments."),
  },
  "Absent if the target has no continuous backup.",
);

const storedSchema = Type.Object({
  target: Type.String("Names the backup in `flotilla restore`."),
  state: Type.Unsafe<"complete" | "unfinished" | "damaged" | "unreadable">(
    Type.String("complete, unfinished, damaged or unreadable. No content is checked, only sizes."),
  ),
  reason: Type.Nullable(Type.String(), "Why the backup is not complete."),
  taken_at: Type.Nullable(Type.Time(), "Null without a readable manifest, like the others."),
  cluster_id: Type.Nullable(Type.String(), "The cluster that it was taken from."),
  key_count: Type.Nullable(Type.Integer(), "Includes the keys of namespaces."),
  size_bytes: Type.Nullable(Type.Integer(), "The size of its data files."),
  encrypted: Type.Nullable(Type.Boolean(), "Whether a restore needs a key file."),
});

/** The answer to GET /v1/backups. */
export const backupStatusSchema = Type.Object({
  schedule: Type.Nullable(
    Type.Object({
      target: Type.String(),
      interval_ms: Type.Integer(),
      keep: Type.Integer(),
      waiting: Type.Nullable(Type.String(), "Why no backup can be taken now."),
    }),
    "The settings of this node. Null if it takes no backups.",
  ),
  last_backup: Type.Nullable(backupSchema, "The newest backup. Its age counts from its start."),
  last_verified: Type.Nullable(backupSchema, "The newest scheduled backup."),
  running: Type.Nullable(Type.Object(eventSchema), "The scheduled backup in progress."),
  last_failure: Type.Nullable(
    Type.Object({ ...eventSchema, reason: Type.String() }),
    "The last failure of the schedule, even if a backup has succeeded since.",
  ),
  failures_in_row: Type.Integer("Failed attempts since the last success."),
  continuous: Type.Optional(continuousSchema),
});

/** The answer to GET /v1/backups/stored. */
export const storedBackupsSchema = Type.Object({
  target: Type.Nullable(Type.String(), "Null if this node takes no backups."),
  backups: Type.Array(storedSchema, "Oldest first."),
  suggested: Type.Array(
    Type.String(),
    "The newest complete backup with keys, then the newest one with more than twice as many.",
  ),
  continuous: Type.Optional(periodsSchema),
});

const nodeIds = (description: string) => Type.Array(Type.String(), description);

/** The answer to GET /v1/recovery/plan. */
export const recoveryPlanSchema = Type.Object({
  plan_id: Type.Nullable(Type.String(), "Null if every shard has a majority."),
  bans: nodeIds("Nodes that do not answer. Their data directories would be banned."),
  promotes: nodeIds("Readers that would become voters, because no other node answers."),
  shards: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      survivor: Type.Nullable(
        Type.Object({
          node_id: Type.String(),
          last_term: Type.Counter("Term of its last log entry."),
          last_index: Type.Counter("Index of its last log entry."),
          revision: revisionSchema,
        }),
      ),
      lost_voters: nodeIds("Voters that do not answer or have lost their data."),
      may_lose: Type.String(),
      halt: Type.Optional(
        Type.Object(
          {
            entry_index: Type.Counter("Index of the log entry that throws an exception."),
            command_kind: Type.String("Kind of the command that throws it."),
            key: Type.Optional(Type.String("Its key, lock or TTL group, if that is exactly one.")),
            key64: Type.Optional(Type.String("In place of `key` if that is not UTF-8: base64url.")),
            exception: Type.String("Its class and message, without keys and values."),
            loses_acknowledged: Type.Boolean("Clients may have had answers for the lost entries."),
          },
          "Present if the shard has halted. The recovery gives up this entry and all later ones.",
        ),
      ),
      is_half_loaded: Type.Optional(
        Type.Boolean(
          "It would open without all keys of a restore, and must be named in `half_loaded`.",
        ),
      ),
    }),
  ),
  lost_keys: Type.Array(
    Type.Object({
      shard: Type.Integer(),
      share: Type.Number("Their part of the shard's keys, from 0 to 1."),
      arcs: Type.Optional(
        Type.Array(Type.Object({ first: Type.Integer(), last: Type.Integer() }), "Their hashes."),
      ),
      may_lose: Type.String(),
    }),
    "Keys that lose more, because survivors have missed their move.",
  ),
  open_transactions: Type.Integer("Open transactions of these shards. They can end half applied."),
});

/** The answer to a request that carries out a plan. */
export const recoveryResultSchema = Type.Object({
  plan_id: Type.String(),
  banned: nodeIds("Nodes that can return only with an empty data directory."),
  shards: Type.Array(
    Type.Object({ shard: Type.Integer(), node_id: Type.String(), is_empty: Type.Boolean() }),
  ),
  still_closed: Type.Optional(
    Type.String("Why the cluster still refuses clients, and how to open it."),
  ),
});
