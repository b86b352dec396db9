import {
  chunksTable,
  feedTable,
  keyDeadlinesTable,
  namespaceChangesTable,
  userKeysTable,
} from "../disk/keys.ts";

/**
 * Numbers of the tables of a shard's state. The number is the byte after the generation in a state
 * key. Numbers are part of the format of disks and snapshots: never reuse one. README.md in this
 * folder describes the rows.
 */
export const stateTable = {
  /** User key -> record. */
  keys: userKeysTable,
  /** Lock name -> holder and queue. Only locks that are held have a row. */
  locks: 2,
  /** Origin (one start of a node that sends requests) -> its retry window. */
  retryWindows: 3,
  /** One row: the origins of all retry windows. */
  retryWindowDirectory: 4,
  /** Idempotency-Key -> fingerprint and first result. */
  idempotency: 5,
  /** Position in the queue -> Idempotency-Key, in the order of first use. */
  idempotencyQueue: 6,
  /** One row: first and next position of the queue. */
  idempotencyBounds: 7,
  /** User key -> its remaining time to live. Only for records without a due time. */
  deadlines: keyDeadlinesTable,
  /** One row: the shard's feature level. Absent at level 1. */
  featureLevel: 9,
  /** Hash of an Idempotency-Key and its resource -> the first outcome. */
  answers: 10,
  /** Page number -> hashes of the answers that one log entry added. */
  answerPages: 11,
  /** Client -> bytes of its kept answers. */
  answerClients: 12,
  /** One row: first and next page number, bytes of all answers, the shard's clock. */
  answerTotals: 13,
  /** Name of a TTL group -> its time to live and its keys. */
  groups: 14,
  /** Id of a TTL group -> its name. */
  groupNames: 15,
  /** One row of the meta shard: the cluster map. */
  clusterMap: 16,
  /** One row of the meta shard: the ids of all reconfigurations. */
  reconfigurationIds: 17,
  /** Id -> reconfiguration. Only in the meta shard. */
  reconfigurations: 18,
  /** One row of the meta shard: epoch of the users and roles, and all their names. */
  access: 19,
  /** Name -> user. Only in the meta shard. */
  users: 20,
  /** Name -> role. Only in the meta shard. */
  roles: 21,
  /** One row: the stage of a data shard in the latest restore, or a namespace's last attempt. */
  restoreStage: 24,
  /** One row of the meta shard: the mark of the latest restore. */
  restoreMark: 25,
  /** One row of the meta shard: the last backups, and the one in progress. */
  backupLedger: 22,
  /** One row of the meta shard: the latest recovery from a lost majority. */
  recovery: 28,
  /** One row: the revision at which a recovery has ended all locks. Absent without a recovery. */
  locksEnded: 29,
  /** Three rows: the time of the expiry clock, the horizon, and the size of `dueIndex`. */
  expiryClock: 32,
  /** Id of an attempt -> the part of it that this shard has prepared. */
  preparedParts: 33,
  /** One row: the ids of the prepared parts, and the decisions. Absent while it would be empty. */
  transactionLedger: 34,
  /** Id of an upload and its key -> its stage. Only uploads that are not live have a row. */
  uploads: 40,
  /** Id of an upload and an index -> the bytes of that chunk. */
  chunks: chunksTable,
  /** The key of a chunk -> its size, and the key of its value. */
  chunkLabels: 42,
  /** One row: the arcs of the shard, and its last moves. Absent before its first move. */
  ownership: 35,
  /** One row: the shard's part in an arc move that has not ended. */
  transfer: 36,
  /** Number -> a row of the moving arcs that has changed. Only in a donor. */
  movingChanges: 37,
  /** The donor's id of a TTL group -> the taker's id. Only in a taker. */
  movingGroups: 38,
  /** One row of a namespace: its revision and other counters. */
  namespaceCounters: 50,
  /** Revision and number -> a change of a key. */
  namespaceChanges: namespaceChangesTable,
  /** Key -> its newest change. */
  namespaceHeads: 52,
  /** Number -> a page of the tree of keys. */
  namespaceKeys: 53,
  /** Id -> a lease. */
  namespaceLeases: 54,
  /** Number -> a page of the tree of the keys of leases. */
  namespaceLeaseKeys: 55,
  /** The first revision that a recovery has skipped, or that an import lacks -> the next one. */
  namespaceGaps: 56,
  /** One row: the deletions that have no rows yet. Absent if there are none. */
  namespaceDeletion: 57,
  /** Number -> some changes of one log entry. */
  feed: feedTable,
  /** One row: the bounds of the feed. Absent while the shard has none. */
  feedHead: 61,
  /** User key -> the rest of its delay, in the form of `deadlines`. */
  delays: 62,
  /** Clock, due time and user key -> the revision of that deadline or delay. */
  dueIndex: 63,
} as const;

/** Key of the only row in a table with a single row. */
export const soleRow: Uint8Array = new Uint8Array(0);
