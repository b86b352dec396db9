import type { DueScope } from "../../../cluster/multiraft/interfaces/state-machine.ts";
import { ruleChanges } from "../../../cluster/feature-level.ts";
import type { Revision } from "../../../cluster/types.ts";
import { encodeOwnCommand } from "../../commands/command-codec.ts";
import type { DeadlineKind } from "../../commands/description.ts";
import type { Checkpoint } from "../../commands/time-commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { ExpiryClock, type StoredTime } from "./expiry-clock.ts";
import type { StateStore } from "../../state/state-store.ts";
import { DeadlineHeap, type HeapItem } from "../../state/deadline-heap.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";

/**
 * Identifies a deadline. `key` is the user's key or the name of the lock. `owner` is the holder or
 * the waiting client of a lock, and empty for keys.
 */
export interface DeadlineId {
  readonly kind: DeadlineKind;
  readonly key: Uint8Array;
  readonly owner: string;
}

/** Settings for measuring time to live. They affect only this replica, not the state. */
export interface DeadlineOptions {
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Returns the time of day, for delays that end at one. The default is `Date.now`. */
  readonly wallClock?: () => number;
  /**
   * Time between two advances of the expiry clock, and maximum time until a record's checkpoint. A
   * record with a short time to live gets one after each quarter of it, but at most once a second.
   */
  readonly checkpointIntervalMs: number;
  readonly checkpointRecordsMax: number;
  /** Time after which an expiration is proposed again if it was not applied. */
  readonly reofferMs: number;
  /**
   * Time during which a new leader lets nothing expire. Clients that could not reach a leader can
   * use this time to renew their locks and keys.
   */
  readonly graceMs: number;
}

/**
 * A shard can have millions of keys that expire, so this object is small: keys are strings, and
 * times are whole milliseconds.
 */
interface Deadline extends HeapItem {
  readonly kind: DeadlineKind;
  /** The key of the id, with one character per byte. */
  readonly name: string;
  readonly owner: string;
  revision: Revision;
  ttlMs: number;
  /** Time at which the record expires. Like `wakeMs`, it refers to the clock of its heap. */
  atMs: number;
}

/** The deadlines of some kinds. They never wait behind those of other kinds. */
class KindHeaps {
  /** The deadlines in monotonic time. */
  readonly plain = new DeadlineHeap<Deadline>();
  /** The deadlines in the time of the expiry clock. They wake only to expire. */
  readonly onClock = new DeadlineHeap<Deadline>();
  /** The delays that end at a time of day. They wake only to end. */
  readonly onWall = new DeadlineHeap<Deadline>();
  /** Number of records that may expire in one tick without being bulk work. */
  readonly promptWrites: number;
  /** Whether more than `promptWrites` have been due, and some of them still are. */
  hasBacklog = false;
  /**
   * Number of deadlines that were added during the backlog. As many may expire at the next ticks,
   * without a pause, so that the backlog does not grow under steady writes.
   */
  added = 0;

  constructor(promptWrites: number) {
    this.promptWrites = promptWrites;
  }
}

/**
 * Maximum time between two calls of `due` while a replica is the leader. After a longer pause, the
 * replica counts as a new leader.
 */
const leadGapMs = 1500;
const checkpointStepMinMs = 1000;
/** Maximum number of deadlines in one call of `due`, which blocks the event loop. */
const wakesMax = 16_384;
/** Maximum size of the records that the expirations of one call of `due` change. */
const dueBytesMax = 4 * 1024 * 1024;
/** The same for their number, with checkpoints. The keys of the last TTL group may exceed it. */
const dueWritesMax = 128;
/** Limit of `KindHeaps.added`. It also grows on a replica that no longer leads. */
const addedMax = 1024;
/** Delay after which a checkpoint is skipped, so that a backlog of them holds up no expiration. */
const overdueMs = 1000;
/** Estimated cost of deleting a key in bytes, in addition to the size of its value. */
export const deletionBytes = 1024;
/** Rate at which checkpoints may rewrite rows of locks and groups, and the size of a burst. */
const checkpointBytesPerMs = 256;
const checkpointBytesMax = 1024 * 1024;
/**
 * A record whose checkpoint the rate limit has skipped is tried earlier next time, so that it is
 * not always the same records that are skipped.
 */
const skippedStepShare = 0.8;

/** Number of checkpoints that a long delay gets on a standby. */
const standbyCheckpoints = 100;

/** Time for which a checkpoint waits while another command of the expiry clock is under way. */
const clockBusyMs = 200;

/** Time after which the deadline of a moving record is looked at again. */
const movingWaitMs = 1000;

/** The commands that one call of `due` collects, and the work that it may still cause. */
interface Round {
  readonly scope: DueScope;
  readonly nowMs: number;
  readonly wallOffsetMs: number;
  readonly costs: DeadlineCosts;
  /** Returns how many more commands the round may take. */
  readonly commandsLeft: () => number;
  /** The unused share of the kind of deadline that is being served. */
  readonly left: { commands: number; wakes: number; bytes: number; writes: number };
  readonly expirations: Uint8Array[];
  readonly plain: Checkpoint[];
  /** The records that begin to follow the expiry clock. Null if the clock takes no command now. */
  readonly onClock: Checkpoint[] | null;
}

/** Returns the size of the records that a command for a deadline changes, or null if damaged. */
export interface DeadlineCosts {
  readonly expiration: (of: DeadlineId) => number | null;
  readonly checkpoint: (of: DeadlineId) => number | null;
  /** Returns whether a record is moving between shards, so that no command can change it now. */
  readonly isMoving?: ((name: Uint8Array) => boolean) | undefined;
  /** Gets an exception about one record, which is tried again later. Without it, `due` throws. */
  readonly onException?: ((thrown: unknown) => void) | undefined;
}

/**
 * The deadlines of all records of a shard that can expire. They are not part of the state: each
 * replica measures time by its own monotonic clock, from the moment when it applies a command. Only
 * the leader proposes expirations.
 *
 * Nothing expires early. After a restart, a deadline starts again with the remaining time of the
 * last checkpoint, or follows the expiry clock. See "Time to live" in README.md.
 */
export class Deadlines {
  readonly expiryClock: ExpiryClock;
  readonly #options: DeadlineOptions;
  readonly #features: ShardFeatures;
  readonly #keys = new Map<string, Deadline>();
  /** The deadlines of delays, locks and TTL groups. */
  readonly #others = new Map<string, Deadline>();
  readonly #heaps = {
    lock: new KindHeaps(64),
    delay: new KindHeaps(16),
    group: new KindHeaps(16),
    key: new KindHeaps(16),
  };
  readonly #inOrder = Object.values(this.#heaps);
  /** The delays that still lack their checkpoint in the present round of a standby. */
  #unrecorded: Iterator<Deadline, undefined> | null = null;
  #recordedMs = -Infinity;
  #bytes = 0;
  #groups = 0;
  /** Bytes that checkpoints of locks and groups may rewrite now. Negative after a large row. */
  #checkpointBytes = 0;
  #askedMs = -Infinity;
  #graceEndMs = -Infinity;

  constructor(options: DeadlineOptions, store: StateStore, features: ShardFeatures) {
    this.#options = options;
    this.#features = features;
    this.expiryClock = new ExpiryClock(store, options.clock);
  }

  get size(): number {
    return this.#keys.size + this.#others.size;
  }

  /** Whether `due` has left deadlines that it returns only with the scope `all`. */
  get hasBacklog(): boolean {
    return this.#inOrder.some((heaps) => heaps.hasBacklog);
  }

  /** Estimated memory of all deadlines. */
  get bytes(): number {
    return this.#bytes;
  }

  get hasGroups(): boolean {
    return this.#groups > 0;
  }

  has(of: DeadlineId): boolean {
    return this.#find(of) !== undefined;
  }

  /** Starts the time to live now, even if there is a deadline already; see `StoredTime.atMs`. */
  set(of: DeadlineId, ttlMs: number, revision: Revision, atMs?: number): void {
    const size = this.size;
    this.#put(of, ttlMs, { remainingMs: ttlMs, clockMs: null, atMs }, revision);
    const heaps = this.#heapsOf(of);
    if (heaps.hasBacklog) {
      heaps.added = Math.min(addedMax, heaps.added + this.size - size);
    }
  }

  /**
   * Sets the deadline of a record that was read from disk. Does nothing if there is a deadline
   * already, because the existing deadline is newer.
   */
  restore(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    if (this.#find(of) === undefined) {
      this.#put(of, ttlMs, time, revision);
    }
  }

  remove(of: DeadlineId): void {
    const deadline = this.#find(of);
    if (deadline !== undefined) {
      this.#mapOf(deadline.kind).delete(idOf(deadline));
      this.#heapOf(deadline).remove(deadline);
      this.#bytes -= memoryOf(deadline);
      this.#groups -= Number(of.kind === "group");
    }
  }

  /**
   * Removes a deadline if it still has this revision. Call when an expiration had no effect,
   * because the deadline is then out of date.
   */
  removeStale(of: DeadlineId, revision: Revision): void {
    if (this.#find(of)?.revision === revision) {
      this.remove(of);
    }
  }

  /**
   * Applies the time that a checkpoint has written to a row. Unless the record now follows the
   * expiry clock, its deadline can only become earlier.
   */
  checkpoint(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    const deadline = this.#find(of);
    if (time.clockMs !== null) {
      // The deadline may not have been read from disk yet, and no further checkpoint will follow.
      this.#put(of, deadline?.ttlMs ?? ttlMs, time, revision);
      return;
    }
    const atMs = Math.ceil(this.#options.clock() + time.remainingMs);
    if (deadline !== undefined && atMs < deadline.atMs) {
      deadline.atMs = atMs;
      this.#heapsOf(deadline).plain.move(deadline, this.#wakeMs(deadline));
    }
  }

  /** Returns the remaining milliseconds, at least 0, or null if this replica has no deadline. */
  remainingMs(of: DeadlineId): number | null {
    const deadline = this.#find(of);
    return deadline === undefined ? null : this.#remaining(deadline, this.#options.clock());
  }

  /** Returns the whole time to live, or null if this replica has no such deadline. */
  ttlMs(of: DeadlineId): number | null {
    return this.#find(of)?.ttlMs ?? null;
  }

  /** Removes all deadlines. With `keepsDelays`, the delays that run in monotonic time go on. */
  clear(keepsDelays = false): void {
    const kept = [...(keepsDelays ? this.#others.values() : [])].filter((each) =>
      this.#heaps.delay.plain.has(each),
    );
    this.#keys.clear();
    this.#others.clear();
    for (const { plain, onClock, onWall } of this.#inOrder) {
      [plain, onClock, onWall].forEach((heap) => heap.clear());
    }
    this.expiryClock.reload();
    this.#bytes = 0;
    this.#groups = 0;
    for (const each of kept) {
      const time = { remainingMs: this.#remaining(each, this.#options.clock()), clockMs: null };
      this.#put(publicId(each), each.ttlMs, time, each.revision);
    }
  }

  /**
   * Returns the encoded commands that the leader should propose now: expirations, checkpoints and
   * the expiry clock. Returns at most `limit` commands, and fewer if they change large records.
   */
  due(limit: number, costs: DeadlineCosts, scope: DueScope = "all"): readonly Uint8Array[] {
    const { clock, reofferMs, checkpointIntervalMs } = this.#options;
    const { expiryClock } = this;
    const nowMs = clock();
    this.#beginRound(nowMs);
    const mayAdvance = limit > 0 && expiryClock.mayOffer(nowMs, reofferMs);
    const isClockDue =
      mayAdvance &&
      expiryClock.lagMs(nowMs) >= checkpointIntervalMs &&
      this.#inOrder.some((heaps) => heaps.onClock.size > 0);
    const advances = (): boolean => isClockDue || (onClock?.length ?? 0) > 0;
    const round: Round = {
      scope,
      nowMs,
      wallOffsetMs: this.#wallOffsetMs(nowMs),
      costs,
      commandsLeft: () => limit - commands.length - Number(plain.length > 0) - Number(advances()),
      left: { commands: 0, wakes: 0, bytes: 0, writes: 0 },
      expirations: [],
      plain: [],
      onClock: mayAdvance ? [] : null,
    };
    const { expirations: commands, plain, onClock } = round;
    this.#divide(round, Math.max(limit, dueWritesMax));
    if (plain.length > 0) {
      commands.push(encodeOwnCommand({ type: "ttl_checkpoint", remaining: plain }));
    }
    if (advances()) {
      commands.push(
        encodeOwnCommand(expiryClock.offer(nowMs, onClock ?? []), ruleChanges.expiry_clock),
      );
    }
    return commands;
  }

  /**
   * Gives each kind that waits an equal share of a round. The kinds with a backlog come last, so
   * they also get the commands that the others have not needed.
   */
  #divide(round: Round, pieceWrites: number): void {
    const { scope, nowMs, wallOffsetMs, left } = round;
    const waiting: KindHeaps[] = [];
    for (const heaps of this.#inOrder) {
      if (this.#firstAwake(heaps, nowMs, wallOffsetMs) === undefined) {
        heaps.hasBacklog = false;
        heaps.added = 0;
      } else if (scope === "all" || !heaps.hasBacklog || heaps.added > 0) {
        waiting.push(heaps);
      }
    }
    waiting.sort((a, b) => Number(a.hasBacklog) - Number(b.hasBacklog));
    for (const [at, heaps] of waiting.entries()) {
      const tickWrites = heaps.hasBacklog ? heaps.added : heaps.promptWrites;
      left.commands = Math.ceil(round.commandsLeft() / (waiting.length - at));
      left.wakes = wakesMax / waiting.length;
      left.bytes = dueBytesMax / waiting.length;
      left.writes = scope === "all" ? pieceWrites / waiting.length : tickWrites;
      this.#wake(heaps, round);
      if (scope === "prompt") {
        heaps.added = heaps.hasBacklog ? Math.min(heaps.added, Math.max(0, left.writes)) : 0;
      }
    }
  }

  /** Adds the commands for the deadlines of some kinds to a round, until their share is used. */
  #wake(heaps: KindHeaps, round: Round): void {
    const { nowMs, wallOffsetMs, costs, left } = round;
    const hadBacklog = heaps.hasBacklog;
    for (; ; left.wakes--) {
      const first = this.#firstAwake(heaps, nowMs, wallOffsetMs);
      heaps.hasBacklog = first !== undefined;
      if (first === undefined || left.wakes <= 0) {
        return;
      }
      const heap = this.#heapOf(first);
      const offsetMs = heap === heaps.onWall ? wallOffsetMs : this.#offsetOf(first);
      const isCheckpoint = nowMs + offsetMs < first.atMs;
      const isFull = Math.min(left.commands, left.bytes, left.writes, round.commandsLeft()) <= 0;
      const maySkip = round.scope === "all" ? isFull : hadBacklog;
      if (maySkip && isCheckpoint && nowMs >= first.wakeMs + overdueMs) {
        heap.move(first, this.#wakeMs(first));
      } else if (isFull) {
        return;
      } else {
        try {
          this.#handle(first, round, offsetMs);
        } catch (thrown) {
          heap.move(first, Math.ceil(nowMs + this.#options.reofferMs) + offsetMs);
          left.writes -= 1;
          if (costs.onException === undefined) {
            throw thrown;
          }
          costs.onException(thrown);
        }
      }
    }
  }

  /** Adds the command for a deadline to a round that is not full, and plans its next action. */
  #handle(deadline: Deadline, round: Round, offsetMs: number): void {
    const { nowMs, costs } = round;
    const heap = this.#heapOf(deadline);
    if (costs.isMoving?.(Buffer.from(deadline.name, "latin1")) === true) {
      heap.move(deadline, Math.ceil(nowMs + movingWaitMs) + offsetMs);
    } else if (nowMs + offsetMs < deadline.atMs) {
      this.#collect(deadline, round, round.commandsLeft() > 1);
    } else if (nowMs < this.#graceEndMs && deadline.kind !== "delay") {
      heap.move(deadline, Math.ceil(this.#graceEndMs) + offsetMs);
    } else {
      this.#expire(deadline, round);
      heap.move(deadline, Math.ceil(nowMs + this.#options.reofferMs) + offsetMs);
    }
  }

  /** Adds the expiration of a deadline to a round, unless its record is damaged. */
  #expire(deadline: Deadline, { costs, expirations, left }: Round): void {
    const of = publicId(deadline);
    const bytes = costs.expiration(of);
    if (bytes !== null) {
      expirations.push(
        encodeOwnCommand({ type: "expire", ...of, deadlineRevision: deadline.revision }),
      );
      left.commands -= 1;
      left.bytes -= bytes;
      left.writes -= of.kind === "group" ? 1 + Math.floor(bytes / deletionBytes) : 1;
    }
  }

  /**
   * Returns a checkpoint of some delays, for a standby. Nothing expires there, but delays run, and
   * would begin again after a restart. Successive calls go through all delays.
   */
  delayCheckpoints(): readonly Uint8Array[] {
    const { clock, checkpointIntervalMs, checkpointRecordsMax } = this.#options;
    const nowMs = clock();
    if (
      nowMs - this.#recordedMs <
      (this.#unrecorded ? checkpointStepMinMs : checkpointIntervalMs)
    ) {
      return [];
    }
    this.#recordedMs = nowMs;
    this.#unrecorded ??= this.#others.values();
    const remaining: Checkpoint[] = [];
    for (let seen = 0; this.#unrecorded !== null && seen < checkpointRecordsMax; seen++) {
      const { value: each } = this.#unrecorded.next();
      if (each === undefined) {
        this.#unrecorded = null;
      } else if (this.#heaps.delay.plain.has(each) && each.wakeMs <= nowMs) {
        const remainingMs = this.#remaining(each, nowMs);
        remaining.push({ ...publicId(each), deadlineRevision: each.revision, remainingMs });
        // A standby has no expiry clock, so a long delay gets its checkpoints less often.
        this.#heaps.delay.plain.move(
          each,
          Math.max(
            each.wakeMs,
            Math.min(each.atMs, Math.ceil(nowMs + each.ttlMs / standbyCheckpoints)),
          ),
        );
      }
    }
    return remaining.length > 0 ? [encodeOwnCommand({ type: "ttl_checkpoint", remaining })] : [];
  }

  /** Lets nothing expire for a moment, because clients could not renew some records. */
  beginGrace(): void {
    this.#graceEndMs = this.#options.clock() + this.#options.graceMs;
  }

  /** Begins the grace period if this replica is a new leader, and refills the checkpoint budget. */
  #beginRound(nowMs: number): void {
    if (nowMs - this.#askedMs > leadGapMs) {
      this.beginGrace();
    }
    const earnedBytes = (nowMs - this.#askedMs) * checkpointBytesPerMs;
    this.#checkpointBytes = Math.min(checkpointBytesMax, this.#checkpointBytes + earnedBytes);
    this.#askedMs = nowMs;
  }

  /** Returns the deadline that has waited longest for an action, if any waits. */
  #firstAwake(heaps: KindHeaps, nowMs: number, wallOffsetMs: number): Deadline | undefined {
    const { plain, onClock, onWall } = heaps;
    const plainMs = plain.first?.wakeMs ?? Infinity;
    const onClockMs = (onClock.first?.wakeMs ?? Infinity) - this.expiryClock.offsetMs;
    const onWallMs = (onWall.first?.wakeMs ?? Infinity) - wallOffsetMs;
    const firstMs = Math.min(plainMs, onClockMs, onWallMs);
    const heap = firstMs === plainMs ? plain : firstMs === onClockMs ? onClock : onWall;
    return firstMs <= nowMs ? heap.first : undefined;
  }

  /** Adds a deadline's checkpoint to a round that is not full, and plans the next attempt. */
  #collect(deadline: Deadline, round: Round, mayAdd: boolean): void {
    const { checkpointIntervalMs, checkpointRecordsMax } = this.#options;
    const { nowMs, costs } = round;
    const { plain: heap } = this.#heapsOf(deadline);
    const isLong =
      deadline.ttlMs > 4 * checkpointIntervalMs && !this.#features.predates("expiry_clock");
    const list = isLong ? round.onClock : round.plain;
    if (list === null) {
      heap.move(deadline, Math.min(deadline.atMs, Math.ceil(nowMs + clockBusyMs)));
      return;
    }
    const hasRoom = mayAdd && list.length < checkpointRecordsMax;
    const isAffordable = !hasRoom || this.#affordsCheckpoint(deadline, costs);
    if (hasRoom && isAffordable) {
      const remainingMs = this.#remaining(deadline, nowMs);
      list.push({ ...publicId(deadline), deadlineRevision: deadline.revision, remainingMs });
      // The checkpoints of the other kinds have a rate of their own.
      round.left.writes -= Number(deadline.kind === "key" || deadline.kind === "delay");
    }
    heap.move(deadline, this.#wakeMs(deadline, isAffordable ? 1 : skippedStepShare));
  }

  /**
   * Checks whether the rate allows a checkpoint, and counts it. Places in the queues of locks leave
   * half of a burst for holders and groups, because there can be many of them.
   */
  #affordsCheckpoint(deadline: Deadline, costs: DeadlineCosts): boolean {
    if (deadline.kind === "key" || deadline.kind === "delay") {
      return true;
    }
    const reservedBytes = deadline.kind === "lock_waiter" ? checkpointBytesMax / 2 : 0;
    const isAllowed = this.#checkpointBytes > reservedBytes;
    const bytes = isAllowed ? costs.checkpoint(publicId(deadline)) : null;
    this.#checkpointBytes -= bytes ?? 0;
    return bytes !== null;
  }

  #put(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    const { remainingMs, clockMs } = time;
    const atMs = time.atMs ?? Math.ceil((clockMs ?? this.#options.clock()) + remainingMs);
    let deadline = this.#find(of);
    if (deadline === undefined) {
      const { kind, owner } = of;
      deadline = {
        kind,
        name: latin1Of(of.key),
        owner,
        revision,
        ttlMs,
        atMs,
        wakeMs: 0,
        place: -1,
      };
      this.#mapOf(kind).set(idOf(deadline), deadline);
      this.#bytes += memoryOf(deadline);
      this.#groups += Number(kind === "group");
    } else {
      this.#heapOf(deadline).remove(deadline);
      deadline.revision = revision;
      deadline.ttlMs = ttlMs;
      deadline.atMs = atMs;
    }
    const { plain, onClock, onWall } = this.#heapsOf(deadline);
    const heap = time.atMs !== undefined ? onWall : clockMs === null ? plain : onClock;
    deadline.wakeMs = heap === plain ? this.#wakeMs(deadline) : atMs;
    heap.add(deadline);
  }

  #heapOf(deadline: Deadline): DeadlineHeap<Deadline> {
    const { plain, onClock, onWall } = this.#heapsOf(deadline);
    if (onWall.has(deadline)) {
      return onWall;
    }
    return onClock.has(deadline) ? onClock : plain;
  }

  #heapsOf({ kind }: Pick<Deadline, "kind">): KindHeaps {
    return kind === "lock_holder" || kind === "lock_waiter" ? this.#heaps.lock : this.#heaps[kind];
  }

  /** Returns the time of day minus the monotonic time. It changes when the clock is set. */
  #wallOffsetMs(nowMs: number): number {
    return Math.floor((this.#options.wallClock ?? Date.now)()) - Math.ceil(nowMs);
  }

  /** Returns the time of a deadline's clock minus the monotonic time, except for a time of day. */
  #offsetOf(deadline: Deadline): number {
    return this.#heapsOf(deadline).onClock.has(deadline) ? this.expiryClock.offsetMs : 0;
  }

  #find({ kind, key, owner }: DeadlineId): Deadline | undefined {
    return this.#mapOf(kind).get(idOf({ kind, name: latin1Of(key), owner }));
  }

  #mapOf(kind: DeadlineKind): Map<string, Deadline> {
    return kind === "key" ? this.#keys : this.#others;
  }

  /** Returns the time of the next action for this deadline: a checkpoint or the expiration. */
  #wakeMs(deadline: Deadline, stepShare = 1): number {
    const step = Math.max(
      checkpointStepMinMs,
      Math.min(deadline.ttlMs / 4, this.#options.checkpointIntervalMs),
    );
    return Math.min(deadline.atMs, Math.ceil(this.#options.clock() + stepShare * step));
  }

  /** Returns the remaining milliseconds, rounded up so that nothing expires early. */
  #remaining(deadline: Deadline, nowMs: number): number {
    if (this.#heapsOf(deadline).onWall.has(deadline)) {
      return Math.max(0, deadline.atMs - this.#wallOffsetMs(nowMs) - Math.ceil(nowMs));
    }
    const leftMs = Math.ceil(deadline.atMs - this.#offsetOf(deadline) - nowMs);
    return Math.max(0, Math.min(deadline.ttlMs, leftMs));
  }
}

type StoredId = Pick<Deadline, "kind" | "name" | "owner">;

/** Memory of a deadline without its texts. */
export const deadlineBytes = 180;

function memoryOf({ kind, name, owner }: StoredId): number {
  // Other kinds repeat their texts in their id, and a character of these can need two bytes.
  return deadlineBytes + (kind === "key" ? 1 : 4) * (name.length + owner.length);
}

function publicId({ kind, name, owner }: StoredId): DeadlineId {
  return { kind, key: Buffer.from(name, "latin1"), owner };
}

/** Returns the key of a deadline in its map. */
function idOf({ kind, name, owner }: StoredId): string {
  // The length shows where the name of the lock ends and the owner begins, so that no two ids are
  // equal.
  return kind === "key" ? name : `${kind}${name.length}:${name}${owner}`;
}
