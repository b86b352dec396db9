const KiB = 1024;
const MiB = 1024 * KiB;

/** Limits that follow from `--memory-budget`. Sizes are in bytes. */
export interface MemoryPlan {
  /** Maximum size of the requests, answers and commands held for clients and other nodes. */
  readonly heldBytesMax: number;
  /** Maximum part of `heldBytesMax` for one client address or one other node. */
  readonly ownerBytesMax: number;
  /** Maximum number of watches, long polls and waits for locks. */
  readonly watchersMax: number;
  /** Maximum number of uploads and downloads of large values. */
  readonly transfersMax: number;
  /** Memory for the watches of clients that have reached their limit. */
  readonly watchReserveBytes: number;
  /** Maximum memory of the deadlines of keys, locks and TTL groups. */
  readonly deadlineBytesMax: number;
  /** Size of the cache of rows that were recently read or written. */
  readonly rowCacheBytes: number;
  /**
   * Maximum size of a write buffer of the state. That of the log has half of it. LevelDB has two of
   * each while it flushes. The reader has a copy of the state's, and a backup or a transfer keeps
   * the copies of its moment.
   */
  readonly stateBufferBytesMax: number;
  /** Number of tables of the state that stay open. Each holds 2 MiB. */
  readonly openTablesMax: number;
  /** Maximum size of the copies of the indexes and filters of all tables. */
  readonly indexBytesMax: number;
  /**
   * Size of the recent changes that all shards together keep for watches. Without watches, they
   * keep a third of this size.
   */
  readonly watchHistoryBytes: number;
  /**
   * Size of the applied log entries that all shards together keep for followers that lag. The log
   * may grow to twice this size before it is cut. Transfers of snapshots may hold eight times
   * this size in addition; see `LogHolds`.
   */
  readonly logRetainedBytes: number;
  /** Maximum size of one shard's uncommitted entries. Its leader refuses further commands. */
  readonly uncommittedBytesMax: number;
  /** Maximum size of the log entries of one shard that are on their way to one follower. */
  readonly inflightBytesPerFollowerMax: number;
  /** Maximum size of the messages that wait for the connection to one node. */
  readonly peerQueueBytesMax: number;
  /** Maximum size of the applied state of one shard that is not on disk yet. */
  readonly unstagedStateMax: number;
}

/** The budget for which `planMemory` states its numbers. They scale with other budgets. */
const planned = 1024 * MiB;

/**
 * Divides the memory budget of a node.
 *
 * The limits add up to less than the budget. Held bytes need about twice their size, because V8
 * frees buffers late and a value exists in several forms while it is processed. The program itself
 * needs 150 MiB.
 */
export function planMemory(budgetBytes: number): MemoryPlan {
  const part = (bytes: number, min = 0): number =>
    Math.max(min, Math.floor((bytes * budgetBytes) / planned));
  return {
    heldBytesMax: part(192 * MiB),
    ownerBytesMax: part(96 * MiB),
    watchersMax: part(20_000),
    transfersMax: part(128),
    watchReserveBytes: part(8 * MiB),
    deadlineBytesMax: part(128 * MiB),
    rowCacheBytes: part(32 * MiB),
    stateBufferBytesMax: part(32 * MiB),
    openTablesMax: part(3000),
    indexBytesMax: part(144 * MiB),
    watchHistoryBytes: part(32 * MiB),
    logRetainedBytes: part(6 * MiB),
    uncommittedBytesMax: part(16 * MiB, 9 * MiB),
    inflightBytesPerFollowerMax: part(8 * MiB),
    // The queue must have room for a message of the largest size and for messages of other shards.
    peerQueueBytesMax: part(32 * MiB, 24 * MiB),
    unstagedStateMax: part(4 * MiB),
  };
}
