import type { OldEntries } from "../../raft/ready.ts";
import type { LogIndex, ShardId } from "../../types.ts";

/**
 * The entries that replicas have compacted in memory, and that the store still has on disk. Nothing
 * relies on them: a member receives a snapshot if they are missing or damaged.
 */
export interface LongLog {
  /**
   * Reads entries of several shards in one pass, about `bytesMax` in all. The oldest entries come
   * first, so the result may lack a shard, which must then be asked for again. The value is null
   * for a shard whose first wanted entry is not available. Never rejects.
   */
  read(
    ranges: readonly EntryRange[],
    bytesMax: number,
  ): Promise<ReadonlyMap<ShardId, OldEntries | null>>;
  /** The present end of the long log. It grows with every write. */
  readonly position: number;
  /** The size of its entries on disk. */
  readonly bytes: number;
  /** Allows the store to delete the compacted entries that it has written up to `position`. */
  release(position: number): void;
}

/** The entries from `first` to `last` of a shard. They must be committed and durable. */
export interface EntryRange {
  readonly shard: ShardId;
  readonly first: LogIndex;
  readonly last: LogIndex;
}
