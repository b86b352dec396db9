import type { Configuration } from "../../cluster/types.ts";
import type { KeyRange } from "../disk/database.ts";

/**
 * Damage to the files of a database that was found before the database was opened. An open database
 * does not show such damage: a record that was lost with its file looks like a record that never
 * existed.
 */
export interface KnownDamage {
  /** Ranges of keys whose records may be missing, or replaced by older versions. */
  readonly keys: readonly KeyRange[];
  /**
   * Returns whether other nodes can restore a replica of this node. They must be a majority of
   * the replica's voters, or the other one of two. `members` is the replica's configuration, or
   * null if it cannot be read.
   */
  isReplicated(members: Configuration | null): boolean;
  /**
   * Records that the damage in `keys` has been handled. Call when every replica with records in
   * these ranges is durably quarantined.
   */
  settled(): Promise<void>;
}

/** Advice for damage that other nodes cannot repair. An old copy of the directory is no remedy. */
export const noRepairAdvice =
  "If the disk has only failed to read, repair it and start again. Otherwise keep the directory, " +
  "and restore a backup into a new cluster or recover this one; see docs/damaged-disks.md";

/** The value for a database that has no files, or whose files are intact. */
export const noDamage: KnownDamage = {
  keys: [],
  isReplicated: () => true,
  settled: () => Promise.resolve(),
};
