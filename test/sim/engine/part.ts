import type { ShardId } from "../../../cluster/types.ts";
import type { LargeLimits } from "../../../server/data/large/large-limits.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import type { Machine } from "../node/machine.ts";
import type { Scenario } from "../node/scenario.ts";
import type { Stage } from "./stage.ts";

/** Everything that a seed has drawn before its run begins. */
export interface Plan {
  readonly scenario: Scenario;
  readonly limits: LargeLimits;
  readonly parts: readonly PartMaker[];
  /** Whether clients and faults begin while the cluster is being founded. */
  readonly disturbsFounding?: boolean;
  /** Whether the faults are so mild that no client may notice them. */
  readonly isCalm?: boolean;
  /** Whether a further shard is added and removed at the end. */
  readonly reshapesAtEnd?: boolean;
}

/** Creates a part. The machines exist, but have not started yet. */
export type PartMaker = (stage: Stage) => Part;

/**
 * A workload, an operation, a kind of fault or a check. The methods from `found` to `last` are
 * called in this order. Time passes while their promises are pending.
 */
export interface Part {
  /** Whether the part stops at a recovery, and is created again for the next `Generation`. */
  readonly isRenewed?: boolean;
  found?(): void;
  /** Runs in the calm cluster. It is not called for later generations. */
  prepare?(): Promise<unknown>;
  /** Begins faults and operations. */
  disturb?(): void;
  /** Returns whether clients should not begin yet. */
  holdsClients?(): boolean;
  /** Starts clients. */
  work?(): void;
  /** Ends faults. */
  heal?(): void;
  /** Describes a procedure that must end before the clients stop, or returns null. */
  busy?(): string | null;
  /** Stops clients and operators. Resolves when their last requests have ended. */
  stop?(): Promise<unknown> | void;
  /** Runs when all jobs have ended and all replicas agree. */
  check?(): Promise<unknown> | void;
  /** Checks any complete backup, after the clients have stopped. */
  onBackup?(records: readonly BackupRecord[], takenAtMs: number): void;
  checkLastBackup?(records: readonly BackupRecord[]): void;
  /** Runs after all other checks, so it may leave the cluster broken. */
  last?(): Promise<unknown>;
  /** Releases connections, even after a violation. */
  close?(): void;

  /** Called every few milliseconds. */
  look?(): void;
  onStarted?(machine: Machine): void;
  /** Called when a process stops by itself. Returns whether the part has expected that. */
  onFatal?(machine: Machine, error: Error): boolean;
  onIdentityWritten?(): void;
  /** Called once for each log entry, when the first replica applies it. */
  onChanges?(changes: ShardChanges): void;
  onStep?(step: AppliedStep): void;
  /** Called when a recovery has restarted a shard, before the shard applies anything. */
  onRevival?(shard: ShardId): void;
}

/** A step of a procedure that a leader has applied. */
export interface AppliedStep {
  readonly name: string;
  readonly leader: Machine;
  readonly shard: ShardId;
  /** Null in the meta shard. */
  readonly command: Command | null;
}
