import type { LogIndex, Revision } from "../../cluster/types.ts";
import type { AcknowledgeCommand, Command, IdempotencyKey } from "../commands/commands.ts";
import type { RestoredAnswer } from "../commands/restore-commands.ts";
import type { TimePassedCommand } from "../commands/time-commands.ts";
import { type AppliedOutcome, asReplayed } from "../commands/outcome-codec.ts";
import { resourceOf } from "../commands/command-table.ts";
import type { StateLimits } from "../state/state-limits.ts";
import type { StateStore } from "../state/state-store.ts";
import { type StoredAnswer, nameOfAnswer } from "./answer-rows.ts";
import { AnswerTimer } from "./answer-timer.ts";
import { KeptAnswers, timePassedMsMax } from "./kept-answers.ts";
import { RememberedKeys } from "./remembered-keys.ts";
import { endsOnlyAttempt } from "./until-success.ts";
import type { ShardFeatures } from "../state/shard-features.ts";

/** Reasons why a command with an Idempotency-Key is not applied. */
export type IdempotencyRefusal =
  | { readonly type: "idempotency_mismatch" }
  | { readonly type: "too_many_keys"; readonly retryAfterMs: number };

interface IdempotencyOptions {
  readonly store: StateStore;
  readonly features: ShardFeatures;
  readonly limits: StateLimits;
  /** Returns whether the shard is copying arcs to another one. */
  readonly isExporting: () => boolean;
  /** Returns whether `onAnswer` must be called. */
  readonly reportsAnswers: () => boolean;
  /**
   * Gets each new answer, and each acknowledged one with an empty outcome. `before` is the revision
   * of the shard before the command.
   */
  readonly onAnswer: (answer: RestoredAnswer, before: Revision) => void;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Time after which a command is proposed again if it was not applied. */
  readonly reofferMs: number;
}

/**
 * Applies a command once per Idempotency-Key. A shard without the feature `kept_answers` uses
 * remembered-keys.ts, like the first release. When the shard gets the feature, the keys that it
 * already remembers stay valid for the same time as new keys.
 */
export class Idempotency {
  readonly #options: IdempotencyOptions;
  readonly #answers: KeptAnswers;
  readonly #remembered: RememberedKeys;
  readonly #timer: AnswerTimer;

  constructor(options: IdempotencyOptions) {
    const { store, features, limits, clock, isExporting } = options;
    // An arc move copies the row of a batch only once, and would miss later writes in it.
    const mayShare = (): boolean => !features.predates("batch_answers") && !isExporting();
    this.#options = options;
    this.#answers = new KeptAnswers(store, limits, mayShare);
    this.#remembered = new RememberedKeys(store, limits);
    this.#timer = new AnswerTimer(clock, options.reofferMs);
  }

  /** Disk space of the kept answers, in bytes. */
  get bytes(): number {
    return this.#answers.bytes;
  }

  /**
   * Runs a command and keeps its outcome, in the form that `keep` returns. If the same request was
   * applied before with this key, returns the first outcome instead, marked as replayed.
   */
  once(
    idempotency: IdempotencyKey,
    command: Command,
    index: LogIndex,
    applying: {
      readonly run: () => AppliedOutcome;
      readonly keep: (outcome: AppliedOutcome) => Uint8Array;
      readonly refuse: (refusal: IdempotencyRefusal) => AppliedOutcome;
    },
  ): AppliedOutcome {
    const { run, keep, refuse } = applying;
    if (
      command.type === "keep_choice" &&
      !command.choice &&
      !this.isAnswered(idempotency, command)
    ) {
      return run();
    }
    const resource = resourceOf(command);
    const kept = this.#keepsAnswers ? this.#answers.find(resource, idempotency) : null;
    const known = kept?.type === "answered" ? kept : this.#remembered.find(idempotency);
    if (known.type === "answered") {
      return asReplayed(known.outcome);
    }
    if ((kept ?? known).type === "mismatch") {
      return refuse({ type: "idempotency_mismatch" });
    }
    if (kept?.type === "refused") {
      return refuse({ type: "too_many_keys", retryAfterMs: kept.retryAfterMs });
    }
    const before = this.#options.store.revision;
    const outcome = run();
    if (endsOnlyAttempt(idempotency, outcome.outcome.result)) {
      return outcome;
    }
    if (kept?.type === "new") {
      const write = { resource, outcome: keep(outcome) };
      this.#answers.record(kept.place, idempotency, write);
      if (this.#options.reportsAnswers()) {
        const { key, client, fingerprint } = idempotency;
        const name = kept.place.own?.name ?? nameOfAnswer(resource, key);
        this.#options.onAnswer({ name, client, fingerprint, ...write }, before);
      }
    } else {
      this.#remembered.record(idempotency, keep(outcome), index);
    }
    return outcome;
  }

  /** Returns whether `once` would not run this command, because its key has an answer. */
  isAnswered(idempotency: IdempotencyKey, command: Command): boolean {
    return (
      this.#answers.has(resourceOf(command), idempotency) ||
      this.#remembered.find(idempotency).type !== "new"
    );
  }

  /** Removes an answer that the client has received. */
  acknowledge({ key, idempotencyKey }: AcknowledgeCommand): void {
    const name = this.#answers.remove(key, idempotencyKey);
    if (name !== null && this.#options.reportsAnswers()) {
      const none = { client: "", fingerprint: "", outcome: new Uint8Array(0) };
      this.#options.onAnswer({ name, resource: key, ...none }, this.#options.store.revision);
    }
  }

  /** Keeps an answer from a backup; see `RestoreLoadCommand.answers`. */
  restore(answer: RestoredAnswer, isLoading: boolean): void {
    if (isLoading && !this.#options.features.predates("fed_answers")) {
      this.#answers.replace(answer.name, answer.outcome.length > 0 ? answer : null);
    } else {
      this.#answers.restore(answer);
    }
  }

  /** Whether the shard has keys from the time before `kept_answers`. */
  get hasOldKeys(): boolean {
    return this.#remembered.count > 0;
  }

  /** Replaces the answer with this hash by one from another shard, or by none. */
  replace(name: Uint8Array, answer: StoredAnswer | null): void {
    this.#answers.replace(name, answer);
  }

  /** Removes the writes whose keys have moved to another shard from the answer of a batch. */
  dropMoved(batchKey: string, hasMoved: (name: Uint8Array) => boolean): void {
    this.#answers.dropFromBatch(batchKey, ({ resource }) => hasMoved(resource));
  }

  /** Removes some answers of an abandoned restore. Returns 0 if there are none. */
  discard(): number {
    return this.#answers.discard();
  }

  /** Ends a log entry. Call after its last command. */
  endEntry(index: LogIndex): void {
    if (this.#keepsAnswers) {
      this.#answers.endEntry();
    } else {
      this.#remembered.trim(index);
    }
  }

  /** Advances the shard's clock and removes expired answers. */
  pass(command: TimePassedCommand): void {
    if (this.#answers.pass(command)) {
      this.#timer.restart();
    }
    if (this.#areRememberedDue) {
      this.#remembered.forget(removedMax);
    }
  }

  /** Returns the command that a leader should propose now, or null. */
  due(): TimePassedCommand | null {
    if (!this.#keepsAnswers || (this.#answers.isEmpty && this.#remembered.count === 0)) {
      return null;
    }
    return this.#timer.due(this.#answers.clockMs, this.#answers.isDue || this.#areRememberedDue);
  }

  /** Writes the counters that have changed. */
  flush(): void {
    this.#remembered.flush();
    this.#answers.flush();
  }

  /** Reads the counters of the current state. */
  reload(): void {
    this.#remembered.reload();
    this.#answers.reload();
    this.#timer.restart();
  }

  get #keepsAnswers(): boolean {
    return !this.#options.features.predates("kept_answers");
  }

  /**
   * Whether the keys from the time before `kept_answers` have expired. The shard's clock started at
   * 0 when the shard got that feature, so these keys are at least as old as the clock says.
   */
  get #areRememberedDue(): boolean {
    const { answersKeptMs } = this.#options.limits;
    return this.#remembered.count > 0 && this.#answers.clockMs >= answersKeptMs + timePassedMsMax;
  }
}

/**
 * Maximum number of keys from the time before `kept_answers` that one `time_passed` command
 * removes, so that applying it stays fast.
 */
const removedMax = 128;
