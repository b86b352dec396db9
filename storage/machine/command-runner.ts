import { predates } from "../../cluster/feature-level.ts";
import type { LogIndex } from "../../cluster/types.ts";
import type { Command, CommandEnvelope, CommandResult } from "../commands/commands.ts";
import type { LeaderView } from "../commands/description.ts";
import { AppliedOutcome, asKept, asReplayed } from "../commands/outcome-codec.ts";
import { answerOf } from "../transactions/answers.ts";
import { applyCommand, type Handlers, handlersOf } from "./handlers.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import { type KeyedCommand, refusalOf } from "./refusals.ts";
import type { ShardTables } from "./shard-tables.ts";

/** Takes one command of a log entry through retries and refusals to its handler. */
export class CommandRunner {
  readonly #tables: ShardTables;
  readonly #answerBytesMax: number;
  /** Includes the TTL groups that the current log entry has changed. */
  readonly #view: LeaderView;
  readonly #handlers: Handlers;

  constructor(tables: ShardTables, view: LeaderView, options: KvStateMachineOptions) {
    this.#tables = tables;
    this.#answerBytesMax = options.limits.answerBytesMax;
    this.#view = { ...view, hasGroup: (name) => tables.groups.has(name) };
    this.#handlers = handlersOf({
      ...tables,
      view: this.#view,
      applyOnce: (write) => this.#once(write, tables.store.appliedIndex).outcome,
      onUnlocked: (names) => options.onUnlocked?.(names),
    });
  }

  /**
   * Applies a command and returns its outcome. A retry of an applied command returns the first
   * outcome and changes nothing.
   */
  run(envelope: CommandEnvelope, index: LogIndex): AppliedOutcome {
    const { features, retryWindows, arcs, ledger } = this.#tables;
    const { level, request } = envelope;
    if (level > features.level && !predates(level, "prepared_rules")) {
      ledger.leaveLevel(features.level);
    }
    features.raiseTo(level);
    if (request !== null) {
      const known = retryWindows.begin(request, index);
      if (known.type === "answered") {
        return asReplayed(known.outcome);
      }
      if (known.type === "stale") {
        return this.#outcome({ type: "stale_request" });
      }
    }
    const outcome = arcs.refuses(envelope.command, ledger)
      ? this.#outcome({ type: "moved" })
      : this.#once(envelope, index);
    if (request !== null) {
      retryWindows.record(request, this.#keptAnswer(outcome));
    }
    return outcome;
  }

  #once(write: KeyedCommand, index: LogIndex): AppliedOutcome {
    const refusal = refusalOf(this.#tables, write, this.#view);
    if (refusal !== null) {
      return this.#outcome(refusal);
    }
    const { idempotency, command } = write;
    return idempotency === null
      ? this.#execute(command)
      : this.#tables.idempotency.once(idempotency, command, index, {
          run: () => this.#execute(command),
          keep: (applied) =>
            this.#keptAnswer(
              command.type === "txn_decide"
                ? new AppliedOutcome(answerOf(command, applied.outcome))
                : applied,
            ),
          refuse: (result) => this.#outcome(result),
        });
  }

  #keptAnswer(outcome: AppliedOutcome): Uint8Array {
    const mayAbridge = !this.#tables.features.predates("abridged_answers");
    return asKept(outcome, this.#answerBytesMax, mayAbridge).encode();
  }

  #execute(command: Command): AppliedOutcome {
    return this.#outcome(applyCommand(this.#handlers, command.type, command));
  }

  #outcome(result: CommandResult): AppliedOutcome {
    const { revision } = this.#tables.store;
    return new AppliedOutcome({ result, revision, replayed: false, isAbridged: false });
  }
}
