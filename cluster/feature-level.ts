/**
 * Version of the commands and formats that a cluster may use. During a rolling upgrade, nodes of
 * two releases run side by side. So a feature that older nodes do not understand stays off until
 * the cluster has reached its level.
 *
 * The cluster map holds the level of the cluster. Each data shard then raises its own level with an
 * entry in its log.
 *
 * docs/upgrade.md says which release understands which level.
 * How to add a feature: storage/machine/README.md.
 */
export type FeatureLevel = number;

/** Level of every map, node and command that does not name a level. */
export const firstFeatureLevel: FeatureLevel = 1;

/** Lowest level at which a node serves clients and accepts peers: that of the last release. */
export const lowestServedLevel: FeatureLevel = 8;

/** Highest level that this program understands. */
export const newestFeatureLevel: FeatureLevel = 9;

/** All features, each with the level that turns it on. */
export const featureLevels = {
  /** A command can name the level that its shard must have reached (`CommandEnvelope.level`). */
  command_levels: 2,
  /**
   * Each acquire of a lock gets a new token. When a lock passes to a waiting request, the request
   * must claim it. A request whose wait has ended leaves the queue.
   */
  lock_claims: 2,
  /**
   * A shard keeps the answer to an idempotency key for a guaranteed time, and limits how many
   * answers it keeps for one client.
   */
  kept_answers: 2,
  /**
   * If the answer to a command is too large, a shard keeps only a shorter answer for retries,
   * without the records that the command has read (`asAbridged`).
   */
  abridged_answers: 2,
  /** A list of locks can begin at any name. */
  lock_pages: 2,
  /** The meta shard stores reconfigurations, which move replicas while clients work. */
  jobs: 2,
  /** Transactions can compare numbers, increment and append. */
  transaction_updates: 2,
  /** A watch can select several keys and prefixes, even when it reads from another node. */
  watch_selectors: 2,
  /** Keys can expire together, as a TTL group. */
  ttl_groups: 2,
  /** Clients can take keys from queues. */
  queues: 2,
  /** A write can set a time to live only if it creates the key. */
  initial_ttl: 2,
  /** The meta shard stores users and roles. */
  access: 2,
  /** A list of keys can name the TTL group of each member. */
  listed_groups: 3,
  /** Records with a long time to live follow one clock per shard, and are not rewritten. */
  expiry_clock: 3,
  /** A snapshot continues after a broken connection. Only its two nodes need this level. */
  resumed_snapshots: 3,
  /** Shards can close for a restore, and store the records of a backup. */
  restore: 3,
  /** The meta shard records backups, and gives each scheduled backup to one node. */
  backup_ledger: 3,
  /** A node can ask the leaders of all shards for the state of one moment. */
  backups: 3,
  /** Shards that have lost their majority can be revived. */
  recovery: 3,
  /** Leaders report which copies of replicas progress, so that slow ones are not given up. */
  copy_progress: 3,
  /** One command can carry many independent writes of a shard. */
  batch_commands: 3,
  /** A transaction can use keys of several shards, and events name their transaction. */
  transactions_over_shards: 3,
  /** Comparisons can be `<=` and `>=`. */
  inclusive_comparisons: 3,
  /** A value can be stored in chunks, which are spread over the shards. */
  large_values: 3,
  /** Shards know their arcs, and can give some of them to another shard. */
  arc_moves: 3,
  /** A node can be a reader, which receives every shard and never votes. */
  readers: 3,
  /** Reconfigurations add and remove shards, and change the replication factor. */
  shard_jobs: 3,
  /** A shard can be a namespace, which has a state machine of its own. */
  namespaces: 3,
  /** The leader of a namespace renews leases in its memory, without a log entry. */
  leader_renewals: 4,
  /** A recovery also ends the locks of a shard that is closed for a restore. */
  closed_revivals: 4,
  /** One revision names a state of all shards: they can close it, and list their keys as of it. */
  closed_revisions: 4,
  /** A log entry can have a stamp, which makes its shard store its changes in a feed. */
  feed: 4,
  /** A restore can stay open, and delete what it has loaded. */
  standby: 4,
  /** The meta shard notes each segment. Segments have a lineage, and a chain has a sign of life. */
  lineages: 5,
  /** A standby changes in numbered steps, lists what it has, and keeps the users of its state. */
  standby_steps: 5,
  /** A row with a large value has a checksum of its head, which a write reads alone. */
  head_checksums: 5,
  /** A node tells another its load of the last hour. Only these two nodes need this level. */
  load_history: 5,
  /** A node tells another of deletions and restores. Only these two nodes need this level. */
  shared_events: 5,
  /** The cluster map records the machine of each node. */
  machines: 5,
  /** The cluster map can name the zones in which leaders should be. */
  leader_zones: 5,
  /** A namespace notes that it lacks the changes of the revision at which an import has ended. */
  import_gaps: 6,
  /** A namespace deletes any number of keys, in several log entries. A lease may have as many. */
  long_deletions: 6,
  /** A leader announces its lease, and followers wait for its end even if the leader seems gone. */
  announced_leases: 6,
  /** Watch ids and cursors of snapshots name their cluster. */
  cluster_tags: 6,
  /** A recovery raises revisions to the clock, also those of namespaces. */
  clock_jumps: 6,
  /** The command that opens a restored namespace names the number of its keys. */
  counted_loads: 6,
  /** The mark with which a recovery closes a cluster cancels the changes of the ring. */
  closing_marks: 6,
  /** The cluster map records that a restore or an import has begun to load a namespace. */
  noted_loads: 6,
  /** The feed has kept answers. A restore can replace and delete them while it loads. */
  fed_answers: 6,
  /** A restore by prefix finds and replaces the large values that have lost a chunk. */
  mended_values: 6,
  /** The cluster map names the nodes that write continuous backup. All nodes then keep feeds. */
  archivers: 6,
  /** Each load of a namespace has an attempt, and deletes what earlier ones have left. */
  restarted_loads: 6,
  /** One of two voters goes on alone when the other is quarantined, and then restores it. */
  pair_repair: 6,
  /** A standby keeps the stamp of its last segment, and notes that its source has lost changes. */
  standby_descent: 6,
  /** A shard reads a range of keys backwards, or counts it. */
  list_modes: 6,
  /** A cluster can close for writes, and then become the standby of its successor. */
  switchover: 6,
  /** An Idempotency-Key protects requests on a prefix: a new job, a take and a deletion. */
  kept_choices: 6,
  /** A key can have a delay and failed attempts. A claim has a state, and spares a newer value. */
  job_states: 6,
  /** A user can have login rules and a limit. */
  user_terms: 6,
  /** The writes of a batch share one kept answer in each shard. */
  batch_answers: 7,
  /** A leader replaces a replica that reports rows which do not match its digest. */
  wrong_replicas: 7,
  /** A delay can end at a time of day, and outlast a put. A worker can name a job's next start. */
  job_starts: 7,
  /** A job whose claim has expired runs apart from other such jobs. */
  suspects: 7,
  /** A cluster can be founded closed, until a restore or a promotion opens it. */
  awaited_restores: 7,
  /** A namespace can skip revisions, and keep its history. */
  skipped_revisions: 7,
  /** A switchover takes the held locks and claims along. */
  moved_locks: 7,
  /** The meta shard notes when the cluster was away, and what it made of a standby's promotion. */
  promotion_records: 7,
  /** An Idempotency-Key protects locks, TTL groups, moves of jobs, states and the meta shard. */
  keyed_routes: 7,
  /** A prepared part keeps its rules when the level rises, and when a recovery ends its claims. */
  prepared_rules: 8,
  /** A job without attempts moves to its dead letter, even if its holder has postponed it. */
  postponed_dead_letters: 8,
  /** A node can record a peer address that the cluster map still has for another node. */
  reused_addresses: 8,
  /** A standby that was promoted as a drill stores nothing in its backup target. */
  drills: 8,
  /** A replica tells another node whether the keys of a scan have changed since a position. */
  unchanged_scans: 9,
} as const satisfies Readonly<Record<string, FeatureLevel>>;

/** Name of a feature in `featureLevels`. */
export type Feature = keyof typeof featureLevels;

/** Returns whether a feature is on at this level. */
export function hasFeature(level: FeatureLevel, feature: Feature): boolean {
  return level >= featureLevels[feature];
}
