import { LogIndex, type Revision, type ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import {
  changed,
  type CommandDescription,
  type CommandDescriptions,
  empty,
  observed,
  ofNodes,
} from "./description.ts";
import { shardIdField } from "./reconfiguration-codec.ts";
import type {
  KeyRefusal,
  TransactionCommand,
  TransactionOperationResult,
  UpdateRefusal,
  WriteRefusal,
} from "./key-commands.ts";
import { keyDescriptions, transactionFields } from "./key-descriptions.ts";
import { operationResults, refusalForms } from "./record-codec.ts";

/*
 * The steps of a transaction over several shards. Each shard gets a part: the comparisons and
 * operations on its keys. storage/transactions/README.md explains the protocol.
 */

/** One attempt of a transaction. A new attempt has a new id. */
export interface TransactionAttempt {
  /** `nodeId/incarnation/instanceId/number` of the coordinating node. */
  readonly id: string;
  /** A revision that the coordinator knew when the attempt began; see `InquireCommand`. */
  readonly stamp: Revision;
  /** The shard whose log has the decision. */
  readonly home: ShardId;
}

/** Locks the names of a part without changing a key. Returns its verdict, also if repeated. */
export interface PrepareCommand {
  readonly type: "txn_prepare";
  readonly attempt: TransactionAttempt;
  readonly part: TransactionCommand;
  /** Whether the command waits for its turn if a name is locked. Otherwise it is refused. */
  readonly waits: boolean;
  /** Time after which the coordinator has given up. The shard then asks the home shard. */
  readonly patienceMs: number;
}

/** The result that one branch of a part would have. New revisions in its records are 0. */
export interface BranchResult {
  /** The first refusal, and the position of its operation in the part. */
  readonly refusal: { readonly at: number; readonly result: KeyRefusal } | null;
  readonly results: readonly TransactionOperationResult[];
  /** Size of the values that the branch returns or updates. */
  readonly bytes: number;
}

/** Everything that the decision needs to know about one part. */
export interface PartVerdict {
  /** The revision of the shard. For a prepared part, it was new. */
  readonly revision: Revision;
  /** Whether each comparison holds, up to the first that does not. */
  readonly holds: readonly CompareResult[];
  readonly success: BranchResult;
  readonly failure: BranchResult;
}

/** Says which part of a transaction runs an operation. */
export interface OperationOwner {
  readonly part: number;
  /** False if the operation only carries a fence to the shard of its lock. */
  readonly answers: boolean;
}

/** The order in which the parts interleave to form the transaction. Part 0 is that of home. */
export interface TransactionLayout {
  readonly compares: readonly number[];
  readonly success: readonly OperationOwner[];
  readonly failure: readonly OperationOwner[];
  /** Whether the client sent one write, and expects the result of that write. */
  readonly isSingle: boolean;
}

/** Chooses the branch, applies the part of the home shard, and records the decision. */
export interface DecideCommand {
  readonly type: "txn_decide";
  readonly attempt: TransactionAttempt;
  readonly part: TransactionCommand;
  readonly waits: boolean;
  /** The resource of the whole transaction; see `resourceOf`. */
  readonly resource: Uint8Array;
  readonly layout: TransactionLayout;
  /** The other parts. Their results are only needed for the answer that the shard keeps. */
  readonly others: readonly { readonly shard: ShardId; readonly verdict: PartVerdict }[];
  /** Whether these results lack their records. */
  readonly isAbridged: boolean;
}

/** A decision to commit: the chosen branch, and the revision of all changes. */
export interface CommitDecision {
  readonly succeeded: boolean;
  readonly revision: Revision;
}

/** Applies a prepared part, or drops it if `commit` is null, and unlocks it. Cannot fail. */
export interface FinishCommand {
  readonly type: "txn_finish";
  readonly id: string;
  readonly commit: CommitDecision | null;
}

/**
 * Returns the decision. If there is there will never be one: from now on, the shard refuses
 * to decide attempts with this or a lower stamp.
 */
export interface InquireCommand {
  readonly type: "txn_inquire";
  readonly attempt: TransactionAttempt;
}

/** Removes decisions that all their shards have carried out. */
export interface ForgetCommand {
  readonly type: "txn_forget";
  readonly ids: readonly string[];
}

/** A step of a transaction over several shards. */
export type StepCommand =
  | PrepareCommand
  | DecideCommand
  | FinishCommand
  | InquireCommand
  | ForgetCommand;

/** The types of the results that each step can have. */
export interface StepResultTypes {
  txn_prepare: "prepared" | "too_many_transactions";
  txn_decide: "decided" | "too_late" | "too_many_transactions" | UpdateRefusal | WriteRefusal;
  txn_finish: "done";
  txn_inquire: "inquired";
  txn_forget: "done";
}

/** The results of steps. */
export type StepResult =
  | { readonly type: "prepared"; readonly verdict: PartVerdict }
  /** `results` are those of the home shard's part. */
  | (CommitDecision & {
      readonly type: "decided";
      readonly results: readonly TransactionOperationResult[];
    })
  | { readonly type: "inquired"; readonly commit: CommitDecision | null }
  /** The attempt counts as aborted. A new one needs a stamp of at least `horizon`. */
  | { readonly type: "too_late"; readonly horizon: Revision }
  | { readonly type: "too_many_transactions" }
  /**
   * Any command can have this result: a prepared part has locked one of its names. The command has
   * changed nothing, and its Idempotency-Key is unused.
   */
  | { readonly type: "key_locked"; readonly home: ShardId };

/** The result of a comparison. Null: the value is no number. `large`: it is a large value. */
export type CompareResult = boolean | null | "large";

/** Returns the verdict of a part that only reads, without locking anything. */
export interface JudgeQuery {
  readonly type: "txn_judge";
  readonly part: TransactionCommand;
}

/** Finds out whether a verdict has stayed true. `marks` and `since` are from its result. */
export interface RecheckQuery {
  readonly type: "txn_recheck";
  readonly part: TransactionCommand;
  readonly marks: readonly number[];
  readonly since: LogIndex;
}

const { bool, bytes, floor, list, optional, revision, struct, text, uint } = field;

/** The binary form of an attempt. */
export const attemptField: field.Field<TransactionAttempt> = struct<TransactionAttempt>({
  id: text,
  stamp: floor,
  home: shardIdField,
});

/** The binary form of a decision to commit. */
export const commitField: field.Field<CommitDecision> = struct<CommitDecision>({
  succeeded: bool,
  revision: floor,
});

const refusal = field.union<KeyRefusal>("refusal", refusalForms);
const trial = struct<BranchResult>({
  refusal: optional(struct({ at: uint, result: refusal })),
  results: operationResults,
  bytes: uint,
});

const answer = optional(bool);
const largeCode = 2;
const holds = new field.Field<CompareResult>(
  (writer, value) => (value === "large" ? writer.u8(largeCode) : answer.write(writer, value)),
  (reader) => (reader.skips(largeCode) ? "large" : answer.read(reader)),
);

/** The binary form of a verdict. */
export const verdictField: field.Field<PartVerdict> = struct<PartVerdict>({
  revision: floor,
  holds: list(holds),
  success: trial,
  failure: trial,
});

const places = list(struct<OperationOwner>({ part: uint, answers: bool }));
const layout = struct<TransactionLayout>({
  compares: list(uint),
  success: places,
  failure: places,
  isSingle: bool,
});
const head = { attempt: attemptField, part: transactionFields, waits: bool };
const { transaction } = keyDescriptions;

/** A step that carries a part follows the rules of that part as a transaction. */
const onPart: Omit<
  CommandDescription<Pick<PrepareCommand, "part" | "waits">>,
  keyof field.Form<unknown>
> = {
  targets: ({ part }) => transaction.targets(part),
  fences: ({ part }) => transaction.fences(part),
  joins: ({ part }) => transaction.joins(part),
  hasResource: false,
  grows: ({ part }, shard) => transaction.grows(part, shard),
  deadline: ({ part }, shard) => transaction.deadline(part, shard),
  uses: ({ part }, shard) => transaction.uses(part, shard),
  waits: ({ waits }) => waits,
  reads: ({ part }, sizes) => transaction.reads(part, sizes),
  needs: ({ part }) => transaction.needs(part),
};

/** The descriptions of the steps, for the command table. */
export const stepDescriptions: CommandDescriptions<StepCommand> = {
  txn_prepare: {
    ...onPart,
    code: 32,
    fields: { ...head, patienceMs: uint },
    // No TTL group of its keys may end, and the groups that they join must not fill up.
    uses: (command, shard) => [
      ...onPart.uses(command, shard),
      ...onPart
        .targets(command)
        .flatMap((key) => shard.groupOf(key) ?? empty)
        .map(observed),
      ...onPart.joins(command).map(changed),
    ],
  },
  txn_decide: {
    ...onPart,
    code: 33,
    fields: {
      ...head,
      resource: bytes,
      layout,
      others: list(struct({ shard: shardIdField, verdict: verdictField })),
      isAbridged: bool,
    },
    hasResource: true,
    targets: (command) => [command.resource, ...onPart.targets(command)],
  },
  txn_finish: { ...ofNodes, code: 34, fields: { id: text, commit: optional(commitField) } },
  txn_inquire: { ...ofNodes, code: 35, fields: { attempt: attemptField } },
  txn_forget: { ...ofNodes, code: 36, fields: { ids: list(text) } },
};

/** The forms of their results. */
export const stepResultForms: field.Forms<StepResult> = {
  prepared: { code: 40, fields: { verdict: verdictField } },
  decided: { code: 41, fields: { succeeded: bool, revision, results: operationResults } },
  inquired: { code: 42, fields: { commit: optional(commitField) } },
  too_late: { code: 43, fields: { horizon: revision } },
  too_many_transactions: { code: 44, fields: {} },
  key_locked: { code: 45, fields: { home: shardIdField } },
};

const since = field.checked(uint, LogIndex);

/** The forms of the queries. */
export const stepQueryForms: field.Forms<JudgeQuery | RecheckQuery> = {
  txn_judge: { code: 9, fields: { part: transactionFields } },
  txn_recheck: { code: 10, fields: { part: transactionFields, marks: list(uint), since } },
};
