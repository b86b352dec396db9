import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { LogIndex } from "../../cluster/types.ts";
import type { PastMove } from "../commands/arc-commands.ts";
import type { ChangeEvent } from "../commands/commands.ts";
import type { FeedStamp } from "../commands/entry-payload.ts";
import type { StateLimits } from "../state/state-limits.ts";
import type { StoredMachineOptions } from "../state/stored-machine.ts";
import type { KeyLock } from "../transactions/key-locks.ts";
import type { DeadlineOptions } from "./deadlines/deadlines.ts";

/** Dependencies and settings of the state machine of a data shard. */
export interface KvStateMachineOptions extends StoredMachineOptions {
  readonly limits: StateLimits;
  readonly deadlines: DeadlineOptions;
  /** Returns the maximum size of the change history in bytes; see `ChangeHistory`. */
  readonly historyBytes: () => number;
  /** Returns whether the node has watches. Without this function, it counts as watched. */
  readonly isWatched?: () => boolean;
  /** Returns whether nothing may expire, because a restore keeps clients out of the cluster. */
  readonly isTimeStopped?: () => boolean;
  /** Returns whether the cluster is a standby. Its kept answers expire nevertheless. */
  readonly isStandby?: () => boolean;
  /** Returns the stamp that this node would give a log entry now. */
  readonly stamp?: () => FeedStamp | undefined;
  /** Returns the feature level of the newest cluster map on this node. */
  readonly clusterLevel: () => FeatureLevel;
  /** Called after a log entry that changed keys was applied. Must not throw. */
  readonly onChanges: (index: LogIndex, events: readonly ChangeEvent[]) => void;
  /**
   * Called after a snapshot or a restore has replaced the state. `index` is the last log entry that
   * was applied to the old state. `onChanges` is not called for the changes that the new state has
   * brought. Must not throw.
   */
  readonly onReplaced?: (index: LogIndex) => void;
  /** Called when a key was removed because its time to live had passed. Must not throw. */
  readonly onExpired?: () => void;
  /**
   * Called when a lock passes to a waiting owner, and when an owner loses its place in the queue.
   * Must not throw.
   */
  readonly onLockWakeup?: (lock: Uint8Array, owner: string) => void;
  /** Called within the log entry at which the shard releases or activates arcs. Must not throw. */
  readonly onMoved?: (past: PastMove) => void;
  /** Called when a transaction has unlocked names. Null: any may be unlocked. Must not throw. */
  readonly onUnlocked?: (locks: readonly KeyLock[] | null) => void;
}
