import { hasCode, NotDoneError, OutcomeUnknownError } from "../../base/errors.ts";
import type { PrefixScope } from "../../base/prefix-scope.ts";
import { after, milliseconds, now, onAbort } from "../../base/time.ts";
import type { Entry, Key } from "../../base/values.ts";
import { runTransaction, withKeyOfPart } from "../../calls/keys/txn.ts";
import { getEntry } from "../../calls/large/load.ts";
import type { LoadOptions, TransactionOptions } from "../../calls/shared/options.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { transactionJson } from "../../connection/http/wire.ts";
import { Job } from "../queues/job.ts";
import { AnswerTimes } from "./answer-times.ts";
import {
  nameOf,
  TransactionRun,
  type OpenTransaction,
  type ReadWriteSet,
} from "./open-transaction.ts";
import { CallLatch, latchQueuesOf } from "./latches.ts";

/** Time that a commit gets even after the deadline, so that its outcome is known. */
const commitMsMin = 2000;
/** On a busy cluster, that time is this multiple of the slowest answer so far. */
const commitAnswersMin = 4;
/** Time by which the function may pass the deadline, so that a failed read can name its cause. */
const graceMs = 100;

/** One call of `Flotilla.transaction`. It runs the function until an attempt has no conflict. */
export class TransactionCall<Result> {
  readonly #caller: Caller;
  readonly #body: (tx: OpenTransaction) => Result | Promise<Result>;
  readonly #options: TransactionOptions;
  readonly #scope: PrefixScope | undefined;
  readonly #timeoutMs: number;
  readonly #deadlineMs: number;
  readonly #signal: AbortSignal;
  readonly #latch: CallLatch;
  /** The errors of reads. They do not depend on values, so another attempt would not help. */
  readonly #readErrors = new Set<unknown>();
  /** See `ReadWriteSet.contested`. It is that of the last attempt. */
  #contested: readonly string[] = [];
  /** The number of rivals that the node has reported with the last commit. */
  #rivals = 0;
  readonly #answers = new AnswerTimes();

  constructor(
    caller: Caller,
    body: (tx: OpenTransaction) => Result | Promise<Result>,
    options: TransactionOptions,
    scope?: PrefixScope,
  ) {
    if (typeof body !== "function") {
      throw new TypeError("transaction needs a function; txn takes comparisons and operations");
    }
    this.#scope = scope;
    this.#caller = caller;
    this.#body = body;
    this.#options = options;
    this.#timeoutMs = milliseconds(options.timeout ?? caller.timeoutMs);
    this.#deadlineMs = now() + this.#timeoutMs;
    this.#signal = options.signal ?? new AbortController().signal;
    this.#latch = new CallLatch(latchQueuesOf(caller), this.#timeoutMs, [
      this.#signal,
      caller.closing,
    ]);
  }

  /** Resolves to the value of the attempt that has committed. */
  async run(): Promise<Result> {
    try {
      return await this.#repeat();
    } finally {
      this.#latch.end();
    }
  }

  async #repeat(): Promise<Result> {
    for (let conflicts = 0; ;) {
      const startedMs = now();
      const done = await this.#attempt().catch((error: unknown) => {
        // If conflicts have used up most of the time, they are the cause.
        const isLate = conflicts > 0 && this.#deadlineMs - startedMs < this.#timeoutMs / 2;
        const isCutOff = hasCode(error, "timeout") && error.applied === "no";
        throw isLate && isCutOff && now() >= this.#deadlineMs ? conflictError(conflicts) : error;
      });
      if (done !== null) {
        return done.value;
      }
      conflicts++;
      const attemptMs = now() - startedMs;
      const leftMs = this.#deadlineMs - now();
      if (leftMs <= attemptMs) {
        throw conflictError(conflicts);
      }
      const { overloadMs } = this.#answers;
      const contention = { conflicts, attemptMs, leftMs, overloadMs, rivals: this.#rivals };
      const pauseMs = Math.random() * pauseLimitMs(contention);
      if (!(await this.#latch.wait(this.#contested, pauseMs))) {
        this.#throwIfAborted();
        throw conflictError(conflicts);
      }
    }
  }

  /** Like `run`, but first waits for earlier such calls of a key, within the time limit. */
  async runInLine(key: Key): Promise<Result> {
    try {
      const waiting = this.#latch.lineUp(nameOf(key));
      if (waiting !== null && (!(await waiting) || now() >= this.#deadlineMs)) {
        this.#throwIfAborted();
        const message = `earlier updates of the key by this client have not ended within ${this.#timeoutMs} ms; nothing was done`;
        throw new NotDoneError({ code: "timeout", message });
      }
      return await this.#repeat();
    } finally {
      this.#latch.leave();
    }
  }

  /** Resolves to null after a conflict, or if a competing call of this client must go first. */
  async #attempt(): Promise<{ readonly value: Result } | null> {
    this.#throwIfAborted();
    const attempt = new TransactionRun(
      (keys) => this.#answers.ofRead(this.#read(keys)),
      this.#options.fence,
      this.#scope,
    );
    const time = this.#limit(this.#deadlineMs + graceMs - now());
    const running = async () => ({ value: await this.#body(attempt) });
    const ended = await this.#latch.during(() =>
      Promise.race([running().catch((error: unknown) => ({ error })), time.over]),
    );
    const readsAndWrites = attempt.end();
    this.#contested = readsAndWrites.contested;
    time.end();
    this.#throwIfAborted();
    if (ended === null) {
      const message = `the function of the transaction has not ended within ${this.#timeoutMs} ms; nothing was done`;
      throw new NotDoneError({ code: "timeout", message });
    }
    if ("value" in ended && !this.#latch.mayWrite(readsAndWrites.contested)) {
      return null;
    }
    if ("value" in ended) {
      return (await this.#commit(readsAndWrites)) ? ended : null;
    }
    // A key that was read has changed before its large value was loaded.
    if (hasCode(ended.error, "value_gone") && this.#readErrors.has(ended.error)) {
      return null;
    }
    // Values of different moments can break an invariant that the stored keys never break.
    const reads = { ...readsAndWrites, writes: [], fence: undefined, job: null };
    if (this.#readErrors.has(ended.error) || (await this.#commit(reads))) {
      throw ended.error;
    }
    return null;
  }

  async #read(keys: readonly Key[]): Promise<readonly (Entry | null)[]> {
    const [only] = keys;
    try {
      if (only !== undefined && keys.length === 1) {
        return [await getEntry(this.#caller, only, this.#callOptions(0))];
      }
      const json = transactionJson({ success: keys.map((key) => ({ op: "get", key })) });
      const { results } = await runTransaction(this.#caller, json, this.#callOptions(0));
      const entries = results as readonly (Entry | null)[];
      for (const error of entries.map((entry) => entry?.valueError)) {
        if (error !== undefined && error.code !== "value_not_loaded") {
          throw error;
        }
      }
      return entries;
    } catch (error) {
      const failure = hasCode(error, "answer_lost") ? new NotDoneError(error) : error;
      this.#readErrors.add(failure);
      throw failure;
    }
  }

  /** Applies the writes if no key that was read has changed. Resolves to false otherwise. */
  async #commit({ compare, isOneSnapshot, writes, fence, job }: ReadWriteSet): Promise<boolean> {
    const hasWrites = writes.length > 0;
    if (!hasWrites && (compare.length === 0 || (isOneSnapshot && fence === undefined))) {
      return true;
    }
    const json = { ...transactionJson({ compare, success: [] }), success: writes };
    const commitMs = Math.max(commitMsMin, commitAnswersMin * this.#answers.slowestMs);
    const call = this.#callOptions(Math.min(commitMs, this.#timeoutMs));
    const options = { ...call, ...(fence && { fence }) };
    const rival = {
      name: latchQueuesOf(this.#caller).rivalName,
      onCount: (rivals: number) => (this.#rivals = rivals),
    };
    const request = this.#latch
      .commit(
        this.#answers.ofWrite(runTransaction(this.#caller, json, options, job !== null, rival)),
      )
      .catch((error: unknown) =>
        Promise.reject(this.#commitFailureOf(withKeyOfPart(error, json), hasWrites)),
      );
    const { succeeded } = await (job === null ? request : Job.awaitFinish(job, request));
    if (succeeded && job !== null) {
      Job.markFinished(job);
    }
    return succeeded;
  }

  #commitFailureOf(error: unknown, hasWrites: boolean): unknown {
    // A new run would send another request, so the idempotency key is of no use to the program.
    if (error instanceof OutcomeUnknownError) {
      return Object.assign(error, { idempotencyKey: null });
    }
    if (hasWrites && this.#signal.aborted && error === this.#signal.reason) {
      const message = "the transaction was aborted during its commit";
      return new OutcomeUnknownError({ code: "aborted", message, cause: error }, null);
    }
    return error;
  }

  /** `over` resolves after `ms`, or when the call is aborted or the client is closed. */
  #limit(ms: number): { readonly over: Promise<null>; readonly end: () => void } {
    let resolve = (_: null): void => {};
    const over = new Promise<null>((done) => (resolve = done));
    const stop = (): void => {
      end();
      resolve(null);
    };
    const timer = after(ms, stop);
    const signals = [this.#signal, this.#caller.closing];
    const listeners = signals.map((signal) => onAbort(signal, stop));
    const end = (): void => {
      timer.cancel();
      listeners.forEach((remove) => remove());
    };
    if (signals.some(({ aborted }) => aborted)) {
      stop();
    }
    return { over, end };
  }

  #callOptions(timeoutMsMin: number): CallOptions & LoadOptions {
    const timeout = Math.max(timeoutMsMin, this.#deadlineMs - now());
    return { timeout, signal: this.#options.signal, largeBytesMax: this.#options.largeBytesMax };
  }

  #throwIfAborted(): void {
    this.#signal.throwIfAborted();
    this.#caller.closing.throwIfAborted();
  }
}

/** The state of a transaction after a conflict. */
interface Contention {
  /** Number of conflicts so far. */
  readonly conflicts: number;
  /** Duration of the last attempt. */
  readonly attemptMs: number;
  /** Time until the deadline. */
  readonly leftMs: number;
  /** See `AnswerTimes.overloadMs`. */
  readonly overloadMs?: number;
  /** Number of rivals that the node has reported. */
  readonly rivals?: number;
}

const pauseMsMax = 2000;
/** A pause takes at most this share of the time that is left. */
const leftShareMax = 1 / 4;
/** That share for the first pause in a crowd. */
const firstShareMax = 0.9;
const crowdPauseMsMax = 30_000;
const pauseMsPerRival = 50;

/**
 * Returns the longest pause before the next attempt. The actual pause is a random part of it.
 *
 * The unit is the duration of an attempt, because that is how long two transactions can conflict,
 * on a fast cluster as on a busy one. The pause grows fast with each conflict, so that few attempts
 * overlap. But new transactions do not pause, and would starve an old one whose pauses kept
 * growing. So the pause has a limit, which shrinks towards the deadline.
 *
 * On an overloaded cluster, or among many rivals, a pause may be longer than the call. Otherwise
 * the failing attempts of many clients would leave no capacity for those that can commit. Only the
 * first pause always leaves time for another attempt, because a burst may be over by then.
 */
export function pauseLimitMs(contention: Contention): number {
  const { conflicts, attemptMs, leftMs, overloadMs = 0, rivals = 0 } = contention;
  const growth = Math.min(4 ** conflicts, crowdPauseMsMax);
  const ownMs = Math.min(Math.max(1, attemptMs) * growth, pauseMsMax, leftMs * leftShareMax);
  const crowdMs = Math.min(
    Math.max(overloadMs * growth, rivals * pauseMsPerRival),
    crowdPauseMsMax,
  );
  return Math.max(ownMs, conflicts === 1 ? Math.min(crowdMs, leftMs * firstShareMax) : crowdMs);
}

function conflictError(conflicts: number): NotDoneError {
  const attempts = conflicts === 1 ? "its only attempt" : `${conflicts} attempts`;
  const message = `others have changed keys that the transaction had read in ${attempts}, and its time is over; nothing was done`;
  return new NotDoneError({ code: "conflict", message });
}
