/**
 * Version of the commands and formats that a cluster may use. During a rolling upgrade, nodes of
 * two releases run side by side. So a feature that older nodes do not understand stays off until
 * the cluster has reached its level.
 *
 * The cluster map holds the level of the cluster. Each data shard then raises its own level with an
 * entry in its log.
 *
 * CHANGELOG.md says which release understands which level.
 * How to add a feature: storage/machine/README.md.
 */
export type FeatureLevel = number;

/** Level of every map, node and command that does not name a level. */
export const firstFeatureLevel: FeatureLevel = 1;

/** Lowest level at which a node serves clients and accepts peers: that of the last release. */
export const lowestServedLevel: FeatureLevel = 8;

/** Highest level that this program understands. */
export const newestFeatureLevel: FeatureLevel = 9;

/** The features that nodes use only when the cluster has this level. */
export const featureLevels = {
  /** A replica tells another node whether the keys of a scan have changed since a position. */
  unchanged_scans: 9,
  /** A touch can return its key, and can be part of a transaction. */
  sliding_expiry: 9,
  /** A count adds up the sizes of its keys and values. */
  sizes: 9,
} as const;

/** Name of a feature in `featureLevels`. */
export type Feature = keyof typeof featureLevels;

/** Returns whether a feature is on at this level. */
export function hasFeature(level: FeatureLevel, feature: Feature): boolean {
  return level >= featureLevels[feature];
}

/**
 * The levels at which a rule for stored data has changed. A log entry must have the same effect
 * whenever it is applied, so each old rule stays. The comments describe the old rules, and the code
 * has each behind `predates`.
 */
export const ruleChanges = {
  /** A command names no level. */
  command_levels: 2,
  /** An owner that acquires its lock again keeps the token, and a waiter need not claim a lock. */
  lock_claims: 2,
  /** A shard remembers its last Idempotency-Keys, whatever their age or their client. */
  kept_answers: 2,
  /** A shard keeps no part of an answer that is too large. */
  abridged_answers: 2,
  /** The meta shard refuses reconfigurations, and may have an even number of voters. */
  jobs: 2,
  /** The meta shard refuses users and roles. */
  access: 2,
  /** Checkpoints rewrite each record that has a time to live. */
  expiry_clock: 3,
  /** The meta shard refuses the mark of a restore. */
  restore: 3,
  /** The meta shard refuses records of backups. */
  backup_ledger: 3,
  /** No map has been through a recovery. */
  recovery: 3,
  /** Events do not name their transaction. */
  transactions_over_shards: 3,
  /** A map has no readers. */
  readers: 3,
  /** A map gets no new shards, and moves no arcs. */
  shard_jobs: 3,
  /** A map has no namespaces. */
  namespaces: 3,
  /** A shard that is closed for a restore refuses a revival. */
  closed_revivals: 4,
  /** Each key that ends with its TTL group gets a revision of its own. */
  closed_revisions: 4,
  /** No log entry has a stamp for the feed. */
  feed: 4,
  /** A shard that is closed for a restore refuses to collect large values. */
  standby: 4,
  /** The meta shard refuses notes of segments. */
  lineages: 5,
  /** A shard that is closed for a restore refuses to align its arcs. */
  standby_steps: 5,
  /** A map names no machines. */
  machines: 5,
  /** A map names no zones for leaders. */
  leader_zones: 5,
  /** A namespace limits the keys that a command deletes, and the keys of a lease. */
  long_deletions: 6,
  /** A revived namespace ignores the clock. */
  clock_jumps: 6,
  /** A change of the ring keeps out even the mark with which a recovery closes a cluster. */
  closing_marks: 6,
  /** The feed has no kept answers, and a loading restore neither replaces nor deletes any. */
  fed_answers: 6,
  /** A map names no writers of continuous backup. */
  archivers: 6,
  /** One of two voters cannot repair the other, so a damaged one refuses to start. */
  pair_repair: 6,
  /** The meta shard refuses a closure. */
  switchover: 6,
  /** A claim has no state. */
  job_states: 6,
  /** The meta shard refuses login rules and limits. */
  user_terms: 6,
  /** Each write of a batch has its own kept answer. */
  batch_answers: 7,
  /** A holder cannot postpone its job, and a transaction counts a spared key as deleted. */
  job_starts: 7,
  /** An expired claim makes no suspect, and counts only under a retry policy. */
  suspects: 7,
  /** A source ignores the promotion of its standby. */
  promotion_records: 7,
  /** A prepared part follows the present level and claims of its shard. */
  prepared_rules: 8,
  /** A postponed job stays, even when it moves to its dead letter. */
  postponed_dead_letters: 8,
  /** No two nodes of a map have the same peer address. */
  reused_addresses: 8,
  /** No log entry has a time. Deadlines have rows in the order of their keys, and checkpoints. */
  stamped_time: 9,
  /** The meta shard has up to 1,000 users and 100 roles, and one row has all their names. */
  many_tenants: 9,
} as const;

/** Name of a change in `ruleChanges`. */
export type RuleChange = keyof typeof ruleChanges;

/** Returns whether data that was stored at this level follows the rule from before a change. */
export function predates(level: FeatureLevel, change: RuleChange): boolean {
  return level < ruleChanges[change];
}
