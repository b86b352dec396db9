import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { Revision } from "../../cluster/types.ts";
import type { ArcCommand, ArcResult, ArcResultTypes } from "./arc-commands.ts";
import type { ChoiceCommand, ChoiceResult } from "./choice-command.ts";
import type { CloseCommand } from "./close-revision-command.ts";
import type { GateCommand } from "./closure.ts";
import type {
  Deletion,
  KeyCommand,
  KeyRecord,
  KeyRefusal,
  SingleCommand,
  Touched,
  TransactionOperationResult,
  Update,
  UpdateRefusal,
  WriteRefusal,
} from "./key-commands.ts";
import type { LargeCommand, LargeResultTypes } from "./large-commands.ts";
import type { LockCommand, LockResult, LockResultTypes } from "./lock-commands.ts";
import type { ReviveCommand } from "./recovery.ts";
import type { RestoreCommand, RestoreResult, RestoreResultTypes } from "./restore-commands.ts";
import type { StepCommand, StepResult, StepResultTypes } from "./transaction-commands.ts";
import type { TimeCommand } from "./time-commands.ts";

export * from "./key-commands.ts";

/**
 * A change to the state of one shard. Most commands come from clients, some from the shard's
 * leader. All keys of a command belong to the same shard. A command is applied completely or not at
 * all. Keys and values are raw bytes. command-table.ts has a row for each command.
 */
export type Command =
  | KeyCommand
  | BatchCommand
  | LockCommand
  | ChoiceCommand
  | StepCommand
  | LargeCommand
  | ArcCommand
  | RestoreCommand
  | ReviveCommand
  | CloseCommand
  | GateCommand
  | TimeCommand;

/** The command with this type. */
export type CommandOf<Type extends Command["type"]> = Extract<Command, { type: Type }>;

/** The types of the results that applying each command can have. */
type ResultTypes = KeyResultTypes &
  LockResultTypes &
  StepResultTypes &
  LargeResultTypes &
  ArcResultTypes &
  RestoreResultTypes &
  Record<(ReviveCommand | CloseCommand | GateCommand | TimeCommand)["type"], "done">;

interface KeyResultTypes {
  put: "put" | WriteRefusal;
  delete: "delete" | WriteRefusal;
  increment: "update" | UpdateRefusal | WriteRefusal;
  append: "update" | UpdateRefusal | WriteRefusal;
  touch: "touch" | "not_found" | WriteRefusal;
  transaction: "transaction" | UpdateRefusal | WriteRefusal;
  batch: "batch";
  group_keep: "group_kept" | "no_group";
  group_renew: "group_kept" | "no_group";
  group_end: "delete";
  acknowledge: "done";
  keep_choice: "choice";
}

/** The results with these types. */
export type Result<Type extends CommandResult["type"]> = Extract<CommandResult, { type: Type }>;

/** The results that applying a command of this type can have. */
export type ResultOf<Type extends Command["type"]> = Result<ResultTypes[Type]>;

/** One write of a `BatchCommand`. */
export interface BatchedWrite {
  readonly command: SingleCommand;
  readonly idempotency: IdempotencyKey | null;
}

/**
 * Independent writes to one shard, which travel together. They are applied in order, exactly as if
 * each were a command of its own: each has its own outcome, revision, event and kept answer.
 */
export interface BatchCommand {
  readonly type: "batch";
  readonly writes: readonly BatchedWrite[];
}

/**
 * Identifies a request of a node, so that a retry is not applied again. Each origin numbers its
 * requests to a shard. It never retries requests below `ackedBelow`, so the shard may forget their
 * answers. (These are the client sessions of the Raft paper, section 8, with an explicit window.)
 */
export interface RequestId {
  /** The sending node and its start: `nodeId/incarnation/instanceId`. */
  readonly origin: string;
  readonly sequence: number;
  readonly ackedBelow: number;
}

/**
 * A client's Idempotency-Key, and a hash of the request that was sent with it. A different request
 * with the same key is refused.
 */
export interface IdempotencyKey {
  readonly key: string;
  readonly fingerprint: string;
  /** The client whose limit for kept answers applies. A retry may come from another client. */
  readonly client: string;
}

/** A command with the information that makes its retries safe. */
export interface CommandEnvelope {
  /**
   * Feature level that the shard must have to apply this command. A shard with a lower level first
   * rises to this level. A client's command has the level of the cluster map on the node that
   * received the request. So that node may use all commands of the level, even if the shard still
   * has a lower level.
   */
  readonly level: FeatureLevel;
  readonly request: RequestId | null;
  readonly idempotency: IdempotencyKey | null;
  readonly command: Command;
}

/**
 * The result of applying a command. `replayed` means that an earlier attempt stored this result,
 * and that the retry changed nothing.
 */
export interface CommandOutcome {
  readonly result: CommandResult;
  /** The shard's revision after the command. */
  readonly revision: Revision;
  readonly replayed: boolean;
  /** True if the result was too large to be stored whole. Its records are then null. */
  readonly isAbridged: boolean;
}

/**
 * The effect of a command, or the reason why it had none. `revision` is the key's new revision. If
 * no key has a new revision (after a delete without effect, or a transaction without changes), it
 * is the shard's revision.
 */
export type CommandResult =
  | {
      readonly type: "put";
      readonly created: boolean;
      readonly revision: Revision;
      readonly version: number;
      readonly previous: KeyRecord | null;
    }
  | (Deletion & { readonly revision: Revision })
  | (Update & { readonly revision: Revision })
  | Touched
  | {
      readonly type: "transaction";
      readonly succeeded: boolean;
      readonly revision: Revision;
      readonly results: readonly TransactionOperationResult[];
    }
  | { readonly type: "batch"; readonly outcomes: readonly CommandOutcome[] }
  | { readonly type: "group_kept"; readonly created: boolean; readonly ttlMs: number }
  | KeyRefusal
  /** The key of a touch does not exist. */
  | { readonly type: "not_found" }
  /** The Idempotency-Key was used with a different request. */
  | { readonly type: "idempotency_mismatch" }
  /** The client has used up its share of the kept answers. The command was not applied. */
  | { readonly type: "too_many_keys"; readonly retryAfterMs: number }
  /**
   * The request is below its origin's retry window, so its answer is no longer kept. This attempt
   * changed nothing.
   */
  | { readonly type: "stale_request" }
  /** An earlier attempt of this request was applied, but its answer was too large to store. */
  | { readonly type: "answer_not_kept" }
  | LockResult
  | ChoiceResult
  | RestoreResult
  | StepResult
  | ArcResult
  /** The result of acknowledge, revive, revision_close and the commands in time-commands.ts. */
  | { readonly type: "done" };

/** Returns the handler of a command whose result is always `done`. */
export function done<C>(apply: (command: C) => void): (command: C) => Result<"done"> {
  return (command) => {
    apply(command);
    return { type: "done" };
  };
}
