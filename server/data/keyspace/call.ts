import { metaShard, Revision, type ShardId } from "../../../cluster/types.ts";
import { ServiceError, shuttingDown } from "../../base/api/errors.ts";
import { anyone, nodeItself, type Principal } from "../../base/api/principal.ts";
import type { HeldPart, RequestContext, Served } from "../../base/api/service.ts";
import { StageTimes } from "../../base/api/stage-times.ts";
import { type Account, Holding } from "../../base/budget/budget.ts";
import type { CallMeter } from "../../base/budget/call-meter.ts";
import type { LastingConnection } from "../../base/budget/lasting-connection.ts";
import type { WaitQueue } from "../../base/budget/wait-queue.ts";
import type { UserMeter, Usage } from "../../base/budget/usage.ts";
import type { Semaphore } from "../../base/runtime/semaphore.ts";
import { systemTimers, type Timers } from "../../base/runtime/timers.ts";
import { type AdmissionKind, type CallLimits, requestBytes } from "./call-limits.ts";

/** One error serves all waits that give up, because a flood causes thousands in a second. */
const noRoomInTime = new ServiceError(
  "overloaded",
  "this node had no room for the request in time",
);

/** The reason of `Call.gone`. By default, each call would create an error with a stack trace. */
const callIsOver = new DOMException("This operation was aborted", "AbortError");

/** The parts of a listener that all its calls use. */
export interface ListenerParts {
  readonly callLimits: CallLimits;
  readonly usage?: Usage | undefined;
  readonly clock: () => number;
  /** Ends the waits of calls. The default is the timers of the event loop. */
  readonly timers?: Timers;
  /** Time that a call may take if its client sets no limit. */
  readonly timeoutMs: number;
  /** Aborted when the node stops, which ends all calls that wait. */
  readonly closing: AbortSignal;
}

/** A part of a call that can wait for memory. */
export interface WaitingPart extends HeldPart {
  /**
   * Counts `bytes` as soon as they fit, in the order of arrival. Returns null if they are counted
   * at once. Rejects with `overloaded` after `waitMs`, by default the call's `timeoutMs`, or when
   * the call is over. Rejects with `body_too_large` if they can never fit. Callers that hold much
   * while they wait for more can block each other until then, so release first.
   */
  readonly wait: (bytes: number, waitMs?: number) => Promise<void> | null;
}

/** The parts of an answer that a session remembers. */
type Seen = Omit<Served<{ readonly revision: Revision }>, "servedBy" | "stalenessMs">;

/** The origin of a call. */
export interface CallOrigin {
  /** Identifies the request in logs and errors. */
  readonly id: string;
  /** IP address from which the request has come. */
  readonly client: string;
  /** Counts the memory and the requests of the client. */
  readonly account: Account;
  /** The connection that the call keeps open if it waits. */
  readonly connection?: LastingConnection | undefined;
  /** The traceparent for everything that is done for this request, or an empty string. */
  readonly trace: string;
}

/**
 * One request of a client, in any protocol: its rights, its deadline, and the share of the node's
 * limits that it uses. The protocol calls `admit` before it reads the request, and `end` after it.
 */
export class Call {
  readonly id: string;
  readonly client: string;
  readonly trace: string;
  /** Milliseconds spent in each stage. */
  readonly timings = new StageTimes();
  /**
   * Whether the call is meant to last: it waits, or streams at the pace of its client.
   * Its duration then says nothing about the node.
   */
  isLasting = false;
  /** Decides which limits `admit` applies. It must not change afterwards. */
  admissionKind: AdmissionKind = "short";
  /** The client that has made the request. */
  principal: Principal = anyone;
  /** Time that the call may take. It counts from the call's first operation. */
  timeoutMs: number;
  /** See `RequestContext.allowsClosed`. */
  allowsClosed = false;
  /** Charges the call's work to its user. Null until `chargeCall`, and without a user. */
  meter: CallMeter | null = null;
  #seen: Map<ShardId, Revision> | null = null;
  /** The latest answer, if `#seen` lacks it. Plain reads and writes never need that map. */
  #latest: Seen | null = null;
  readonly #options: ListenerParts;
  readonly #account: Account;
  readonly #connection: LastingConnection | undefined;
  #keepsConnection = false;
  /** The memory that the call uses until its end. */
  readonly #holding: Holding;
  /** The parts that hold memory at the moment. A stream may begin any number of parts. */
  #parts: Set<Holding> | null = null;
  /** The functions that end the waits in progress. */
  #waits: Set<() => void> | null = null;
  #deadlineMs: number | null = null;
  #phase: HeldPart | null = null;
  #restingBytes = 0;
  #isAdmitted = false;
  #isWatching = false;
  #isTransfer = false;
  #isGone = false;
  /**
   * Whether the memory has been released. Queries to other shards can still finish afterwards.
   * Their bytes must not be counted, because nothing would release them.
   */
  #hasEnded = false;
  #gone: AbortController | null = null;

  constructor({ id, client, account, connection, trace }: CallOrigin, options: ListenerParts) {
    this.id = id;
    this.client = client;
    this.trace = trace;
    this.timeoutMs = options.timeoutMs;
    this.#options = options;
    this.#account = account;
    this.#connection = connection;
    this.#holding = new Holding(account);
  }

  /** Admits the call before its body of `announcedBytes` is read, or returns an error. */
  admit(announcedBytes: number): ServiceError | null {
    const { callLimits } = this.#options;
    const kind = this.admissionKind;
    const refusal = callLimits.enter(this.#account, this.#holding, announcedBytes, kind);
    this.#isAdmitted = refusal === null;
    if (this.#isAdmitted && kind === "waiting") {
      // Many waiting calls must not use up the headroom. At the limit, the call still gets its
      // first attempt, and `becomeWatcher` refuses it afterwards.
      this.#last();
    }
    return refusal;
  }

  /** Counts the memory and the connection of the call as lasting. Returns an error at a limit. */
  #last(): ServiceError | null {
    const refusal = this.#keepsConnection ? null : (this.#connection?.enter() ?? null);
    this.#keepsConnection = refusal === null;
    return refusal ?? this.#holding.last();
  }

  /** Like `admit`, but waits for room, as `waitIn` does. */
  enter(waitMs: number): Promise<void> | null {
    const account = this.#account;
    const takePlace = (): boolean => (this.#isAdmitted = this.#options.callLimits.take(account));
    const memory = (): Promise<void> | null =>
      this.waitIn(account.queueFor(requestBytes), () => this.#holding.take(requestBytes), waitMs);
    return (
      this.waitIn(account.arrivals, takePlace, waitMs)?.then(() => memory() ?? undefined) ??
      memory()
    );
  }

  /**
   * Undoes the admission while the call waits for its user's limit, so that it takes no room from
   * other calls. `admit` or `enter` must follow.
   */
  stepAside(): void {
    this.#holding.release();
    this.#leaveWork();
  }

  /** The meter of the call's user. Null if the client is not a user. */
  get userMeter(): UserMeter | null {
    const { user } = this.principal;
    return user === null ? null : (this.#options.usage?.meterOf(user) ?? null);
  }

  /** Counts `bytes` of memory until the call is over. Returns an error at a limit. */
  readonly hold = (bytes: number): ServiceError | null => this.#hold(this.#holding, bytes);

  #hold(holding: Holding, bytes: number): ServiceError | null {
    return this.#hasEnded ? null : this.#options.callLimits.hold(holding, bytes);
  }

  /** Counts at least `bytes` for the finished answer. After an error, it must be discarded. */
  countAnswer(bytes: number): ServiceError | null {
    return this.#hasEnded ? null : this.#options.callLimits.holdAnswer(this.#holding, bytes);
  }

  /** The largest amount that the call can ever hold at once. */
  get largestBytes(): number {
    return this.#account.largestBytes;
  }

  /** The amount that the call may hold only to save work, and still leave room for other calls. */
  get spareBytes(): number {
    return this.#account.largestBytes / 2 - this.#account.heldBytes;
  }

  /** Begins a part of the call. The memory of the part can be released before the call is over. */
  part(): WaitingPart {
    const holding = new Holding(this.#account, this.#isWatching);
    const parts = (this.#parts ??= new Set());
    const hold = (bytes: number): ServiceError | null => {
      parts.add(holding);
      return this.#hold(holding, bytes);
    };
    const take = (bytes: number): boolean => {
      parts.add(holding);
      return this.#hasEnded || holding.take(bytes);
    };
    return {
      hold,
      wait: (bytes, waitMs = this.timeoutMs) => {
        const refusal = bytes > this.#account.largestBytes ? hold(bytes) : null;
        return refusal === null
          ? this.waitIn(holding.queueFor(bytes), () => take(bytes), waitMs)
          : Promise.reject(refusal);
      },
      release: () => {
        parts.delete(holding);
        holding.release();
      },
    };
  }

  /**
   * Waits in a line until `take` returns true. Returns null if it does so at once. Rejects with
   * `overloaded` after `waitMs`, which may be infinite, or when the call is over.
   */
  waitIn(line: WaitQueue, take: () => boolean, waitMs: number): Promise<void> | null {
    if (line.length === 0 && take()) {
      return null;
    }
    return new Promise((resolve, reject) => {
      const waits = (this.#waits ??= new Set());
      const finish = (): void => {
        waits.delete(giveUp);
        timer?.cancel();
      };
      const waiter = {
        take: (): boolean => {
          const isTaken = take();
          if (isTaken) {
            finish();
            resolve();
          }
          return isTaken;
        },
      };
      const giveUp = (): void => {
        finish();
        this.#options.callLimits.countFailedWait();
        line.leave(waiter);
        reject(noRoomInTime);
      };
      const { timers = systemTimers } = this.#options;
      const timer = waitMs === Infinity ? null : timers.after(waitMs, giveUp);
      waits.add(giveUp);
      line.join(waiter);
      if (this.#isGone || this.#hasEnded) {
        this.#endWaits();
      }
    });
  }

  /** Records an error that the client gets for a part of its request. */
  countFailure(error: unknown): void {
    this.#options.callLimits.countFailure(error);
  }

  #endWaits(): void {
    this.#waits?.forEach((giveUp) => giveUp());
  }

  /**
   * Must be called and awaited before each part of an answer that needs much processor time, such
   * as a stream. Returns null if the next part may follow at once. A protocol that shares the
   * processor among its clients overrides it.
   */
  nextSlice(): Promise<void> | null {
    return null;
  }

  /**
   * Resolves when the node has handled the input that waits now. Returns null unless the protocol
   * runs on the real event loop, and overrides it.
   */
  nextIteration(): Promise<void> | null {
    return null;
  }

  /** Runs the writes of the client's batches; see `Account.batchWrites`. */
  get batchWrites(): Semaphore {
    return this.#account.batchWrites;
  }

  /**
   * Counts the call as a watcher instead of as a request in progress, because from now on it only
   * waits. Throws when watchers fill a limit of the client or of the node. A call that only carries
   * watchers lasts like them, but `isCounted` is false.
   */
  becomeWatcher(isCounted = true): void {
    if (this.#isWatching || this.#hasEnded) {
      return;
    }
    const { callLimits } = this.#options;
    const refusal = callLimits.reported(this.#last());
    if (refusal !== null) {
      throw refusal;
    }
    if (isCounted) {
      callLimits.enterWatcher();
      this.#isWatching = true;
    }
    this.isLasting = true;
    this.#leaveWork();
  }

  /**
   * Counts the call as `bytes` of memory instead of as a request in progress. Throws when calls of
   * this kind have filled their part of a limit.
   */
  protected rest(bytes: number): void {
    this.#holding.release(bytes);
    this.#leaveWork();
    if (!this.#options.callLimits.rest(this.#account, bytes)) {
      throw new ServiceError(
        "too_many_watchers",
        "this node has no room for more streams: raise --memory-budget",
        { limit: "watchers" },
      );
    }
    this.#restingBytes = bytes;
  }

  /** Counts the call as a transfer, once; see `CallLimits.enterTransfer`. */
  becomeTransfer(): ServiceError | null {
    if (this.#isTransfer || this.#hasEnded) {
      return null;
    }
    const refusal = this.#options.callLimits.enterTransfer(this.#account);
    this.#isTransfer = refusal === null;
    this.isLasting ||= this.#isTransfer;
    return refusal;
  }

  /** Adds an answer to `seen`, and returns it. */
  saw<Answer extends Seen>(answer: Answer): Answer {
    this.#addLatest();
    this.#latest = answer;
    return answer;
  }

  /**
   * The newest revision of each shard that has answered, for the client's session. The meta shard
   * stands for the last arc move. Null before the first answer.
   */
  get seen(): ReadonlyMap<ShardId, Revision> | null {
    this.#addLatest();
    return this.#seen;
  }

  #addLatest(): void {
    if (this.#latest === null) {
      return;
    }
    const { shard, shards = [shard], lastMove = 0, value } = this.#latest;
    const seen = (this.#seen ??= new Map());
    this.#latest = null;
    for (const each of shards) {
      seen.set(each, Revision(Math.max(value.revision, seen.get(each) ?? 0)));
    }
    if (lastMove > (seen.get(metaShard) ?? 0)) {
      seen.set(metaShard, Revision(lastMove));
    }
  }

  /** Returns the context of an operation. All operations of the call share one deadline. */
  context(): RequestContext {
    this.#deadlineMs ??= this.#options.clock() + this.timeoutMs;
    return this.#context(this.#deadlineMs, null);
  }

  /**
   * Gives the next operations a new deadline, and releases the memory that the operations of the
   * previous phase have counted. A call needs phases if it transfers values or repeats its work.
   */
  beginPhase(): void {
    this.#deadlineMs = null;
    this.#phase ??= this.part();
    this.#phase.release();
  }

  /**
   * Returns the context of one step of a long operation, such as a scan. The step has a deadline of
   * its own, and is cancelled when the client disconnects.
   */
  step(): RequestContext {
    return this.#context(this.#options.clock() + this.timeoutMs, this.gone);
  }

  /** Runs work that the node does in its own name, within the limits of this client. */
  async asNode<T>(work: (call: Call) => Promise<T>): Promise<T> {
    const { id, client, trace } = this;
    const own = new Call({ id, client, trace, account: this.#account }, this.#options);
    own.principal = nodeItself;
    own.timeoutMs = Math.max(own.timeoutMs, this.timeoutMs);
    try {
      return await work(own);
    } finally {
      own.end();
    }
  }

  #context(deadlineMs: number, signal: AbortSignal | null): RequestContext {
    const { id: requestId, principal, client, trace, timings, allowsClosed } = this;
    const { hold } = this.#phase ?? this;
    return { requestId, principal, client, deadlineMs, signal, trace, timings, hold, allowsClosed };
  }

  /** The time until the deadline of `context`. */
  get leftMs(): number {
    return this.#deadlineMs === null ? this.timeoutMs : this.#deadlineMs - this.#options.clock();
  }

  /** Whether the deadline of `context` has passed. */
  get isOverdue(): boolean {
    return this.#deadlineMs !== null && this.#options.clock() >= this.#deadlineMs;
  }

  /** Aborted when the answer is complete or the client has disconnected. */
  get gone(): AbortSignal {
    this.#gone ??= new AbortController();
    if (this.#isGone) {
      this.#gone.abort(callIsOver);
    }
    return this.#gone.signal;
  }

  /** Aborted when the node stops. */
  get closing(): AbortSignal {
    return this.#options.closing;
  }

  /**
   * Must be called when a wait has ended without its result. Throws `shutting_down` if the node
   * stops, because the usual answer would say that the whole time has passed.
   */
  waitedInVain(): void {
    if (this.closing.aborted) {
      throw shuttingDown();
    }
  }

  /** Whether the answer is not complete yet and the client is still connected. */
  get isOpen(): boolean {
    return !this.#isGone;
  }

  /** Records that the answer is complete or the client has disconnected. */
  close(): void {
    this.#isGone = true;
    this.#gone?.abort(callIsOver);
    this.#endWaits();
  }

  /** Counts memory again, for work that begins after `end`. Another `end` must follow. */
  protected resume(): void {
    this.#hasEnded = false;
  }

  /** Releases the call's share of all limits. Must be called once, when all its work has ended. */
  end(): void {
    this.#hasEnded = true;
    this.meter?.end();
    this.#endWaits();
    this.#leaveWork();
    if (this.#keepsConnection) {
      this.#keepsConnection = false;
      this.#connection?.leave();
    }
    this.#holding.release();
    this.#parts?.forEach((holding) => holding.release());
    this.#options.callLimits.rest(this.#account, -this.#restingBytes);
    this.#restingBytes = 0;
    if (this.#isWatching) {
      this.#options.callLimits.leaveWatcher();
    }
    if (this.#isTransfer) {
      this.#options.callLimits.leaveTransfer(this.#account);
      this.#isTransfer = false;
    }
  }

  #leaveWork(): void {
    if (this.#isAdmitted) {
      this.#options.callLimits.leave(this.#account, this.admissionKind);
      this.#isAdmitted = false;
    }
  }
}
