import type { FeatureLevel } from "../../cluster/feature-level.ts";
import { Revision, type ShardId } from "../../cluster/types.ts";
import { targetsOfCommand, usesOf } from "../commands/command-table.ts";
import type {
  Command,
  Result,
  ResultOf,
  TransactionCommand,
  TransactionOperationResult,
} from "../commands/commands.ts";
import type { LeaderView } from "../commands/description.ts";
import type {
  CommitDecision,
  PartVerdict,
  DecideCommand,
  FinishCommand,
  InquireCommand,
  PrepareCommand,
} from "../commands/transaction-commands.ts";
import type { TableOptions } from "../state/state-store.ts";
import { branchOf, newestOf } from "./answers.ts";
import { type KeyLock, locksFor } from "./key-locks.ts";
import type { TransactionLedger } from "./ledger.ts";
import { bytesOfPart, isLateCopy, type PostponedExpiration, type PreparedPart } from "./rows.ts";

/** The verdict of a part, and the function that applies the chosen branch. */
export interface JudgedPart {
  readonly verdict: PartVerdict;
  /** Applies a branch without a refusal. No key may have changed since the verdict. */
  commit(commit: CommitDecision, home: ShardId): readonly TransactionOperationResult[];
}

/** The parts of a shard's state machine that the steps of transactions use. */
export interface TransactionStepsOptions extends TableOptions {
  readonly ledger: TransactionLedger;
  readonly view: LeaderView;
  readonly transactions: {
    /** Finds out what a part would do, without changing anything. */
    judge(part: TransactionCommand, revision: Revision, level?: FeatureLevel): JudgedPart;
    finish(prepared: PreparedPart, commit: CommitDecision): void;
  };
  readonly transactionAnswerBytesMax: number;
  /** Applies an expiration that has waited for a key lock. */
  readonly expire: (overdue: PostponedExpiration) => void;
  /** Removes the key with this name if it is overdue, or lets that wait for its key lock. */
  readonly endOverdue: (name: Uint8Array) => void;
  /** Called when a part has given up its locks. Must not throw. */
  readonly onUnlocked: (locks: readonly KeyLock[]) => void;
}

/** Applies the steps of transactions over several shards; see README.md. */
export class TransactionSteps {
  readonly #options: TransactionStepsOptions;

  constructor(options: TransactionStepsOptions) {
    this.#options = options;
  }

  prepare(command: PrepareCommand): ResultOf<"txn_prepare"> {
    const { ledger, view, transactions, nextRevision, endOverdue } = this.#options;
    const { attempt, part, patienceMs } = command;
    const prepared = ledger.parts.get(attempt.id);
    let revision = prepared?.revision;
    if (revision === undefined) {
      if (!ledger.hasRoomForPart) {
        return { type: "too_many_transactions" };
      }
      const uses = usesOf(command, view);
      // A locked key is not hidden, so one that is hidden now would come back.
      uses.forEach(({ name }) => endOverdue(name));
      revision = nextRevision();
      const locks = locksFor(uses);
      ledger.addPart({ attempt, patienceMs, revision, locks, bytes: bytesOfPart(part) });
    }
    const { verdict } = transactions.judge(part, revision, prepared?.level);
    return { type: "prepared", verdict };
  }

  decide({ attempt, part, layout, others }: DecideCommand): ResultOf<"txn_decide"> {
    const { store, ledger, transactions, transactionAnswerBytesMax } = this.#options;
    if (attempt.stamp < ledger.horizon) {
      return { type: "too_late", horizon: ledger.horizon };
    }
    if (!ledger.hasRoomForDecision) {
      return { type: "too_many_transactions" };
    }
    targetsOfCommand(part).forEach(this.#options.endOverdue);
    const own = transactions.judge(part, store.revision);
    const verdicts = [own.verdict, ...others.map(({ verdict }) => verdict)];
    const succeeded = branchOf(layout, verdicts, transactionAnswerBytesMax);
    if (typeof succeeded !== "boolean") {
      return succeeded;
    }
    const commit = { succeeded, revision: this.#revisionAbove(newestOf(verdicts)) };
    const results = own.commit(commit, attempt.home);
    ledger.addDecision({ id: attempt.id, commit, shards: others.map(({ shard }) => shard) });
    this.#unlock(attempt.id);
    return { type: "decided", ...commit, results };
  }

  finish({ id, commit }: FinishCommand): void {
    const { ledger, transactions } = this.#options;
    const prepared = ledger.parts.get(id);
    if (prepared === undefined) {
      return;
    }
    this.#revisionAbove(commit?.revision ?? prepared.revision);
    if (commit !== null && !isLateCopy(prepared, commit)) {
      transactions.finish(prepared, commit);
    }
    this.#unlock(id);
  }

  inquire({ attempt }: InquireCommand): ResultOf<"txn_inquire"> {
    const { ledger } = this.#options;
    const commit = ledger.decisions.get(attempt.id)?.commit ?? null;
    if (commit === null) {
      this.#revisionAbove(attempt.stamp);
      ledger.raiseHorizon(Revision(attempt.stamp + 1));
    }
    return { type: "inquired", commit };
  }

  #revisionAbove(revision: Revision): Revision {
    const { store, nextRevision } = this.#options;
    const next = nextRevision();
    return next > revision ? next : store.nextRevision(revision);
  }

  #unlock(id: string): void {
    const { ledger, expire, onUnlocked } = this.#options;
    const prepared = ledger.parts.get(id);
    if (prepared !== undefined) {
      ledger.removePart(prepared).forEach((overdue) => expire(overdue));
      onUnlocked(prepared.locks);
    }
  }
}

/** Returns whether a command belongs to an attempt that has its locks on this shard already. */
export function isPrepared(ledger: Pick<TransactionLedger, "parts">, command: Command): boolean {
  const hasPart = command.type === "txn_prepare" || command.type === "txn_decide";
  return hasPart && ledger.parts.has(command.attempt.id);
}

/** Returns the result of a command that conflicts with a prepared part, or null if it may run. */
export function lockedOut(
  ledger: TransactionLedger,
  command: Command,
  view: LeaderView,
): Result<"key_locked"> | null {
  if (ledger.parts.size === 0 || isPrepared(ledger, command)) {
    return null;
  }
  const conflict = ledger.conflictWith(
    locksFor(usesOf(command, view)),
    command.type === "txn_prepare",
  );
  return conflict && { type: "key_locked", home: conflict.attempt.home };
}
