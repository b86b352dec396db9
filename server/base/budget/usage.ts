import type { AccessState, UserLimit } from "../../../storage/access/access.ts";
import { ServiceError } from "../api/errors.ts";
import type { UsageCounts, UserUsage } from "../api/node-load.ts";
import { pause, type Timers } from "../runtime/timers.ts";
import { WaitQueue } from "./wait-queue.ts";
import { recheckMsMax, StreamQueue } from "./stream-queue.ts";

/** The dependencies of `Usage`. */
export interface UsageOptions {
  readonly access: { readonly state: AccessState };
  readonly clock: () => number;
  readonly timers: Timers;
}

/** Interval of the samples. A rate covers the time since the second-to-last sample. */
const sampleMs = 5000;
/** Time for which a user counts as limited after its last limited request. */
const limitedForMs = 60_000;
/**
 * Number of refusals per second that one user gets without delay. A delay costs more than a
 * refusal, and only helps against a client that would otherwise send faster.
 */
const quickRefusals = 2000;
/** Number of free touches per second, unless the limit of operations is higher. */
const freeTouchesMin = 100;
/** Maximum number of calls of one user that wait for their turn. */
const waitersMax = 1000;

/** A token bucket that holds one second of its rate. Its level is negative while it has debt. */
class Bucket {
  level = Infinity;
  #perMs = Infinity;

  /** Adds the tokens of `elapsedMs`. Without a rate, the bucket never runs out. */
  fill(rate: number | null, elapsedMs: number): void {
    this.#perMs = (rate ?? Infinity) / 1000;
    this.level = rate === null ? Infinity : Math.min(rate, this.level + this.#perMs * elapsedMs);
  }

  /** Returns the time until the bucket has `level` tokens. */
  msUntil(level: number): number {
    return this.level >= level ? 0 : (level - this.level) / this.#perMs;
  }
}

/** Counts what one user does on this node, and keeps it within the user's limit. */
export class UserMeter {
  readonly counts = { operations: 0, inBytes: 0, outBytes: 0, limited: 0 };
  /** The calls that wait until `take` succeeds. */
  readonly line = new WaitQueue();
  /** The streams that wait before their next bytes. */
  readonly streams: StreamQueue;
  readonly #user: string;
  readonly #options: UsageOptions;
  readonly #operations = new Bucket();
  readonly #bytes = new Bucket();
  /** The half of the bytes that streams get even while requests fill the limit. */
  readonly #streamShare = new Bucket();
  readonly #refusals = new Bucket();
  readonly #touches = new Bucket();
  #limit: UserLimit | undefined;
  #filledMs = 0;
  #limitedMs = -Infinity;
  #isWaking = false;

  constructor(user: string, options: UsageOptions) {
    this.#user = user;
    this.#options = options;
    this.streams = new StreamQueue(() => this.#streamWaitMs(), options.timers);
  }

  /** The time on the clock of the limit. */
  get nowMs(): number {
    return this.#options.clock();
  }

  /** Waits on the clock of the limit. */
  pause(ms: number): Promise<void> {
    return pause(this.#options.timers, ms);
  }

  get hasLimit(): boolean {
    return this.#fill();
  }

  /** Whether a request was limited during the last minute, and the user still has a limit. */
  get wasLimited(): boolean {
    return this.#fill() && this.#filledMs - this.#limitedMs < limitedForMs;
  }

  /** Whether the user has had so many refusals that further ones should be delayed. */
  get isFlooding(): boolean {
    return this.#fill() && this.#refusals.level < 1;
  }

  /** Whether another call may join the line. */
  get hasRoom(): boolean {
    return this.line.length < waitersMax;
  }

  /** Whether the limit allows one more operation now. */
  get isWithinLimit(): boolean {
    return !this.#fill() || (this.#operations.level >= 1 && this.#bytes.level >= 0);
  }

  /** The number of operations that the limit allows now. */
  get spareOperations(): number {
    return this.#fill() ? Math.max(0, Math.floor(this.#operations.level)) : Infinity;
  }

  /** Charges one operation if the limit allows it. */
  take(): boolean {
    const isAllowed = this.isWithinLimit;
    if (isAllowed) {
      this.counts.operations += 1;
      this.#operations.level -= 1;
    }
    return isAllowed;
  }

  /**
   * Returns whether one more touch is free. A touch may renew an announced key, which must not
   * expire because of the user's other work. It may also be ordinary work, so it has a bound.
   */
  takeTouch(): boolean {
    const isFree = !this.#fill() || this.#touches.level >= 1;
    this.#touches.level -= Number(isFree);
    return isFree;
  }

  /** Takes the token for an operation that was counted as free, but has turned out not to be. */
  spend(): void {
    this.#fill();
    this.#operations.level -= 1;
  }

  /** Like `take`, for the first call in the line. After false, the line advances by itself. */
  readonly takeInLine = (): boolean => {
    const isTaken = this.take();
    if (!isTaken) {
      this.#advanceLater();
    }
    return isTaken;
  };

  #advanceLater(): void {
    if (!this.#isWaking) {
      this.#isWaking = true;
      this.#options.timers.after(Math.min(recheckMsMax, Math.ceil(this.#waitMs(1))), () => {
        this.#isWaking = false;
        this.line.advance();
      });
    }
  }

  /** Counts work that has been allowed. Unless it is free, it may leave debt. */
  add(operations: number, inBytes: number, outBytes: number, isFree: boolean): void {
    this.counts.operations += operations;
    this.counts.inBytes += inBytes;
    this.counts.outBytes += outBytes;
    if (!isFree && this.#fill()) {
      this.#operations.level -= operations;
      this.#bytes.level -= inBytes + outBytes;
    }
  }

  /** Records that bytes which `add` has charged belong to a stream. */
  addStreamed(bytes: number): void {
    this.#streamShare.level -= bytes;
  }

  /**
   * Returns the time until a stream may continue. Streams have a right to half of the rate. Beyond
   * that, they leave half a second of bytes to the user's requests.
   */
  #streamWaitMs(): number {
    const untilSpareMs = this.#fill() ? this.#bytes.msUntil((this.#limit?.bytes ?? 0) / 2) : 0;
    if (untilSpareMs === 0) {
      // Bytes that no request has wanted do not count against the share.
      this.#streamShare.level = Math.max(0, this.#streamShare.level);
    }
    return Math.min(untilSpareMs, this.#streamShare.msUntil(0));
  }

  countPause(): void {
    this.counts.limited += 1;
    this.#limitedMs = this.#options.clock();
  }

  /** Counts a request that is refused or has to wait. */
  countLimited(): void {
    this.countPause();
    this.#refusals.level = Math.max(0, this.#refusals.level - 1);
  }

  /** Returns the error for a request that exceeds the limit. */
  refusal(): ServiceError {
    const { operations, bytes } = this.#limit ?? {};
    const rate = this.#bytes.level < 0 ? `${bytes} bytes` : `${operations} operations`;
    const retryAfterMs = Math.max(1, this.#waitMs(1 + this.line.length));
    const detail = `the user ${this.#user} may use ${rate} per second on each node`;
    // A stack would cost more than all the rest of a refusal.
    const { stackTraceLimit } = Error;
    Error.stackTraceLimit = 0;
    const error = new ServiceError("rate_limited", detail, { retryAfterMs });
    Error.stackTraceLimit = stackTraceLimit;
    return error;
  }

  #waitMs(operations: number): number {
    return Math.max(this.#operations.msUntil(operations), this.#bytes.msUntil(0));
  }

  /** Brings the buckets up to date. Returns whether the user has a limit. */
  #fill(): boolean {
    const limit = this.#options.access.state.users.get(this.#user)?.limit;
    if (limit === undefined && this.#limit === undefined) {
      return false;
    }
    const nowMs = this.#options.clock();
    const elapsedMs = nowMs - this.#filledMs;
    const operations = limit?.operations ?? null;
    this.#operations.fill(operations, elapsedMs);
    this.#touches.fill(operations && Math.max(freeTouchesMin, operations), elapsedMs);
    const bytes = limit?.bytes ?? null;
    this.#bytes.fill(bytes, elapsedMs);
    this.#streamShare.fill(bytes && bytes / 2, elapsedMs);
    this.#refusals.fill(quickRefusals, elapsedMs);
    this.#filledMs = nowMs;
    this.#limit = limit;
    return limit !== undefined;
  }
}

interface Sample {
  readonly atMs: number;
  readonly counts: ReadonlyMap<UserMeter, UsageCounts>;
}

/** The meters of all users that have called this node since its start, and still exist. */
export class Usage {
  readonly #options: UsageOptions;
  readonly #meters = new Map<string, UserMeter>();
  #older: Sample;
  #newer: Sample;

  constructor(options: UsageOptions) {
    this.#options = options;
    this.#older = this.#newer = { atMs: options.clock(), counts: new Map() };
  }

  meterOf(user: string): UserMeter {
    let meter = this.#meters.get(user);
    if (meter === undefined) {
      meter = new UserMeter(user, this.#options);
      this.#meters.set(user, meter);
    }
    return meter;
  }

  /** Takes a sample for the rates when one is due. */
  tick(): void {
    const atMs = this.#options.clock();
    if (atMs - this.#newer.atMs >= sampleMs) {
      const counts = this.#present().map(([, meter]) => [meter, { ...meter.counts }] as const);
      this.#older = this.#newer;
      this.#newer = { atMs, counts: new Map(counts) };
    }
  }

  list(): readonly UserUsage[] {
    const seconds = Math.max(1, (this.#options.clock() - this.#older.atMs) / 1000);
    return this.#present().map(([user, meter]) => {
      const before = this.#older.counts.get(meter);
      const rate = (name: keyof UsageCounts): number =>
        (meter.counts[name] - (before?.[name] ?? 0)) / seconds;
      const perSecond = {
        operations: rate("operations"),
        inBytes: rate("inBytes"),
        outBytes: rate("outBytes"),
        limited: rate("limited"),
      };
      return { user, total: { ...meter.counts }, perSecond };
    });
  }

  /** Returns the users that have met their limit during the last minute. */
  limitedUsers(): readonly string[] {
    return this.#present().flatMap(([user, meter]) => (meter.wasLimited ? [user] : []));
  }

  /** Forgets deleted users, and returns the others. */
  #present(): readonly (readonly [string, UserMeter])[] {
    for (const user of this.#meters.keys()) {
      if (!this.#options.access.state.users.has(user)) {
        this.#meters.delete(user);
      }
    }
    return [...this.#meters];
  }
}
