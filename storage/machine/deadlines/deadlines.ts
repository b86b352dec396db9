import type { DueScope } from "../../../cluster/multiraft/interfaces/state-machine.ts";
import type { Revision } from "../../../cluster/types.ts";
import { encodeOwnCommand } from "../../commands/command-codec.ts";
import type { DeadlineKind } from "../../commands/description.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { DeadlineHeap, type HeapItem } from "../../state/deadline-heap.ts";
import type { ExpiryClock, StoredTime } from "./expiry-clock.ts";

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
  /** Maximum time between two log entries of a shard that has deadlines. */
  readonly idleMs: number;
  /** Time after which an expiration is proposed again if it was not applied. */
  readonly reofferMs: number;
  /**
   * Time during which a new leader lets nothing expire. Clients that could not reach a leader can
   * use this time to renew their locks and keys.
   */
  readonly graceMs: number;
}

/**
 * The clocks that a deadline can follow: the two times of the expiry clock, the time of day, and
 * the replica's monotonic clock. Only records from before `stamped_time` follow the last.
 */
const clockNames = ["life", "delay", "wall", "own"] as const;

/** The name of such a clock. */
export type ClockName = (typeof clockNames)[number];

/** A deadline in memory. Keys are strings, and times are whole milliseconds, to keep it small. */
export interface Deadline extends HeapItem {
  readonly kind: DeadlineKind;
  /** The key of the id, with one character per byte. */
  readonly name: string;
  readonly owner: string;
  readonly revision: Revision;
  readonly ttlMs: number;
  readonly clock: ClockName;
  /** Time at which the record expires. Like `wakeMs`, it refers to `clock`. */
  readonly atMs: number;
  /** Whether it is only the copy of a row of the index, which the leader has read ahead. */
  readonly isIndexed: boolean;
}

/** The deadlines of some kinds. They never wait behind those of other kinds. */
class KindHeaps {
  readonly life = new DeadlineHeap<Deadline>();
  readonly delay = new DeadlineHeap<Deadline>();
  readonly wall = new DeadlineHeap<Deadline>();
  readonly own = new DeadlineHeap<Deadline>();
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
/** Maximum number of deadlines in one call of `due`, which blocks the event loop. */
const wakesMax = 16_384;
/** Maximum size of the records that the expirations of one call of `due` change. */
export const dueBytesMax: number = 4 * 1024 * 1024;
/** The same for their number. The keys of the last TTL group may exceed it. */
const dueWritesMax = 128;
/** Limit of `KindHeaps.added`. It also grows on a replica that no longer leads. */
const addedMax = 1024;
/** Estimated cost of deleting a key in bytes, in addition to the size of its value. */
export const deletionBytes = 1024;
/** Time after which the deadline of a moving record is looked at again. */
const movingWaitMs = 1000;

/** The reading of each clock at one moment. */
export type Readings = Readonly<Record<ClockName, number>>;

/** The commands that one call of `due` collects, and the work that it may still cause. */
interface Round {
  readonly now: Readings;
  readonly costs: DeadlineCosts;
  /** The unused share of the kind of deadline that is being served. */
  readonly left: { commands: number; wakes: number; bytes: number; writes: number };
  readonly expirations: Uint8Array[];
}

/** Says what a command for a deadline would do. */
export interface DeadlineCosts {
  /** Returns the size of the records that it changes, or null if they cannot be read. */
  readonly bytesOf: (of: DeadlineId) => number | null;
  /** Returns whether a record is moving between shards, so that no command can change it now. */
  readonly isMoving?: ((name: Uint8Array) => boolean) | undefined;
}

/** Is told of the deadlines in memory that are not copies of the index. */
export interface DeadlineObserver {
  added(deadline: Deadline): void;
  removed(deadline: Deadline): void;
}

/**
 * The deadlines that a replica has in memory: those of all locks and TTL groups, and on the leader
 * the next ones of keys and delays. Only the leader proposes expirations; see README.md.
 */
export class Deadlines {
  /** Estimated memory of the copies of the index, for each of its clocks. */
  readonly indexedBytes: Record<ClockName, number> = { life: 0, delay: 0, wall: 0, own: 0 };
  readonly #options: DeadlineOptions;
  readonly #expiryClock: ExpiryClock;
  readonly #observer: DeadlineObserver;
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
  #size = 0;
  #bytes = 0;
  #groups = 0;
  #askedMs = -Infinity;
  #leadsSinceMs = -Infinity;
  #graceEndMs = -Infinity;

  constructor(options: DeadlineOptions, expiryClock: ExpiryClock, observer: DeadlineObserver) {
    this.#observer = observer;
    this.#options = options;
    this.#expiryClock = expiryClock;
  }

  /** Number of deadlines, without the copies of the index. */
  get size(): number {
    return this.#size;
  }

  /** Estimated memory of those deadlines. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Whether `due` has left deadlines that it returns only with the scope `all`. */
  get hasBacklog(): boolean {
    return this.#inOrder.some((heaps) => heaps.hasBacklog);
  }

  /** Whether some of these are the deadlines of keys. */
  get hasBacklogOfKeys(): boolean {
    return this.#heaps.key.hasBacklog;
  }

  /** Time for which the removal of a key has been due at most. Only the leader knows it. */
  get lateMs(): number {
    const { hasBacklog, life } = this.#heaps.key;
    return hasBacklog ? Math.max(0, this.read("life") - (life.first?.atMs ?? Infinity)) : 0;
  }

  get hasGroups(): boolean {
    return this.#groups > 0;
  }

  has(of: DeadlineId): boolean {
    return this.#find(of) !== undefined;
  }

  /**
   * Starts a time with the present log entry, even if there is a deadline already. Returns what the
   * record must store. For `atMs`, see `StoredTime`.
   */
  start(
    of: DeadlineId,
    revision: Revision,
    ttlMs: number,
    remainingMs: number = ttlMs,
    atMs?: number,
  ): StoredTime {
    const time = { remainingMs, clockMs: this.#expiryClock.entry?.lifeMs ?? null };
    if (!this.has(of)) {
      this.countNew(of.kind);
    }
    this.#put(of, ttlMs, atMs === undefined ? time : { ...time, atMs }, revision);
    return time;
  }

  /** Must be called for each record that gets a deadline, and had none. */
  countNew(kind: DeadlineKind): void {
    const heaps = this.#heapsOf(kind);
    if (heaps.hasBacklog) {
      heaps.added = Math.min(addedMax, heaps.added + 1);
    }
  }

  /**
   * Sets the deadline of a record that was read from disk. Does nothing if there is a deadline
   * already, because the existing deadline is newer.
   */
  restore(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    if (!this.has(of)) {
      this.#put(of, ttlMs, time, revision);
    }
  }

  /**
   * Copies a row of the index. An equal copy stays, because its expiration may be under way. So
   * does a newer one, because the read may have begun before it.
   */
  copy(of: DeadlineId, clock: ClockName, atMs: number, revision: Revision): void {
    const known = this.#find(of);
    const isKnown = known?.revision === revision && known.atMs === atMs;
    if (known?.isIndexed !== true || (!isKnown && known.revision <= revision)) {
      this.#replace(of, { revision, ttlMs: 0, clock, atMs, isIndexed: true });
    }
  }

  remove(of: DeadlineId): void {
    const deadline = this.#mapOf(of.kind).size === 0 ? undefined : this.#find(of);
    if (deadline !== undefined) {
      this.#drop(deadline);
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

  /** Like `removeStale`, but a copy of the index stays. */
  removeUnindexed(of: DeadlineId, revision: Revision): void {
    if (this.#find(of)?.isIndexed === false) {
      this.removeStale(of, revision);
    }
  }

  /** Removes the deadlines that `isMeant` accepts. */
  removeAll(isMeant: (deadline: Deadline) => boolean): void {
    for (const deadlines of [this.#keys, this.#others]) {
      deadlines.forEach((deadline) => isMeant(deadline) && this.#drop(deadline));
    }
  }

  /**
   * Applies the time that a checkpoint has written to a row. Unless the record now follows the
   * expiry clock, its deadline can only become earlier.
   */
  checkpoint(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    const known = this.#find(of);
    const isEarlier =
      known?.clock === "own" && this.#options.clock() + time.remainingMs < known.atMs;
    // The deadline may not have been read from disk yet, and no further checkpoint will follow.
    if (time.clockMs !== null || isEarlier) {
      this.#put(of, known?.ttlMs ?? ttlMs, time, revision);
    }
  }

  /** Returns the remaining milliseconds, at least 0, or null if this replica has no deadline. */
  remainingMs(of: DeadlineId): number | null {
    const deadline = this.#find(of);
    return deadline === undefined ? null : remainingOf(deadline, this.readings());
  }

  /** Returns the whole time to live, or null if this replica has no such deadline. */
  ttlMs(of: DeadlineId): number | null {
    return this.#find(of)?.ttlMs ?? null;
  }

  /** Reads all clocks. */
  readings(): Readings {
    const { clock, wallClock = Date.now } = this.#options;
    const own = clock();
    const { lifeMs: life, delayMs: delay } = this.#expiryClock.reading(own);
    return { life, delay, wall: wallClock(), own };
  }

  /** Reads one clock. */
  read(name: ClockName): number {
    return name === "life" ? this.#expiryClock.reading().lifeMs : this.readings()[name];
  }

  /** Must be called whenever the leader looks for due commands. Returns for how long it has led. */
  lead(nowMs: number): number {
    if (nowMs - this.#askedMs > leadGapMs) {
      this.#leadsSinceMs = nowMs;
      this.beginGrace();
    }
    this.#askedMs = nowMs;
    return nowMs - this.#leadsSinceMs;
  }

  /** Lets nothing expire for a moment, because clients could not renew some records. */
  beginGrace(): void {
    this.#graceEndMs = this.#options.clock() + this.#options.graceMs;
  }

  /** Returns the rest of that moment, or 0. */
  graceMs(now: Readings): number {
    return Math.max(0, this.#graceEndMs - now.own);
  }

  /**
   * Returns the encoded expirations that the leader should propose now: at most `limit`, and fewer
   * if they change large records. Each kind that waits gets an equal share. The kinds with a
   * backlog come last, so they also get the commands that the others have not needed.
   */
  due(limit: number, costs: DeadlineCosts, scope: DueScope, now: Readings): readonly Uint8Array[] {
    const left = { commands: 0, wakes: 0, bytes: 0, writes: 0 };
    const round: Round = { now, costs, left, expirations: [] };
    const waiting: KindHeaps[] = [];
    for (const heaps of this.#inOrder) {
      if (firstAwake(heaps, now) === undefined) {
        heaps.hasBacklog = false;
        heaps.added = 0;
      } else if (scope === "all" || !heaps.hasBacklog || heaps.added > 0) {
        waiting.push(heaps);
      }
    }
    waiting.sort((a, b) => Number(a.hasBacklog) - Number(b.hasBacklog));
    for (const [at, heaps] of waiting.entries()) {
      const tickWrites = heaps.hasBacklog ? heaps.added : heaps.promptWrites;
      left.commands = Math.ceil((limit - round.expirations.length) / (waiting.length - at));
      left.wakes = wakesMax / waiting.length;
      left.bytes = dueBytesMax / waiting.length;
      left.writes = scope === "all" ? Math.max(limit, dueWritesMax) / waiting.length : tickWrites;
      this.#wake(heaps, round);
      if (scope === "prompt") {
        heaps.added = heaps.hasBacklog ? Math.min(heaps.added, Math.max(0, left.writes)) : 0;
      }
    }
    return round.expirations;
  }

  /** Adds the expirations of some kinds to a round, until their share is used. */
  #wake(heaps: KindHeaps, round: Round): void {
    const { now, left } = round;
    for (; ; left.wakes--) {
      const first = firstAwake(heaps, now);
      heaps.hasBacklog = first !== undefined;
      if (
        first === undefined ||
        Math.min(left.wakes, left.commands, left.bytes, left.writes) <= 0
      ) {
        return;
      }
      heaps[first.clock].move(first, Math.ceil(now[first.clock] + this.#handle(first, round)));
    }
  }

  /** Adds the expiration of a deadline to a round, if it may end. Returns when to look again. */
  #handle(deadline: Deadline, { now, costs, expirations, left }: Round): number {
    const of = idOf(deadline);
    if (costs.isMoving?.(of.key) === true) {
      return movingWaitMs;
    }
    if (this.graceMs(now) > 0 && of.kind !== "delay") {
      return this.graceMs(now);
    }
    const bytes = costs.bytesOf(of);
    left.writes -= of.kind === "group" ? 1 + Math.floor((bytes ?? 0) / deletionBytes) : 1;
    if (bytes !== null) {
      expirations.push(
        encodeOwnCommand({ type: "expire", ...of, deadlineRevision: deadline.revision }),
      );
      left.commands -= 1;
      left.bytes -= bytes;
    }
    return this.#options.reofferMs;
  }

  #put(of: DeadlineId, ttlMs: number, time: StoredTime, revision: Revision): void {
    const { remainingMs, clockMs } = time;
    const atMs = time.atMs ?? Math.ceil((clockMs ?? this.#options.clock()) + remainingMs);
    const clock = time.atMs !== undefined ? "wall" : clockMs === null ? "own" : "life";
    this.#replace(of, { revision, ttlMs, clock, atMs, isIndexed: false });
  }

  #replace(
    of: DeadlineId,
    time: Pick<Deadline, "revision" | "ttlMs" | "clock" | "atMs" | "isIndexed">,
  ): void {
    this.remove(of);
    const { kind, key, owner } = of;
    const { revision, ttlMs, clock, atMs, isIndexed } = time;
    const name = latin1Of(key);
    const deadline: Deadline = {
      kind,
      name,
      owner,
      revision,
      ttlMs,
      clock,
      atMs,
      isIndexed,
      wakeMs: atMs,
      place: -1,
    };
    this.#mapOf(kind).set(textOf(deadline), deadline);
    this.#heapsOf(kind)[clock].add(deadline);
    this.#count(deadline, 1);
    if (!isIndexed) {
      this.#observer.added(deadline);
    }
  }

  #drop(deadline: Deadline): void {
    this.#mapOf(deadline.kind).delete(textOf(deadline));
    this.#heapsOf(deadline.kind)[deadline.clock].remove(deadline);
    this.#count(deadline, -1);
    if (!deadline.isIndexed) {
      this.#observer.removed(deadline);
    }
  }

  #count(deadline: Deadline, sign: 1 | -1): void {
    if (deadline.isIndexed) {
      this.indexedBytes[deadline.clock] += sign * memoryOf(deadline);
    } else {
      this.#size += sign;
      this.#bytes += sign * memoryOf(deadline);
      this.#groups += sign * Number(deadline.kind === "group");
    }
  }

  #heapsOf(kind: DeadlineKind): KindHeaps {
    return kind === "lock_holder" || kind === "lock_waiter" ? this.#heaps.lock : this.#heaps[kind];
  }

  #find({ kind, key, owner }: DeadlineId): Deadline | undefined {
    return this.#mapOf(kind).get(textOf({ kind, name: latin1Of(key), owner }));
  }

  #mapOf(kind: DeadlineKind): Map<string, Deadline> {
    return kind === "key" ? this.#keys : this.#others;
  }
}

/** Returns the deadline that has waited longest for its expiration, if any waits. */
function firstAwake(heaps: KindHeaps, now: Readings): Deadline | undefined {
  let found: Deadline | undefined;
  let waitedMs = 0;
  for (const clock of clockNames) {
    const { first } = heaps[clock];
    if (first !== undefined && now[clock] - first.wakeMs >= waitedMs) {
      found = first;
      waitedMs = now[clock] - first.wakeMs;
    }
  }
  return found;
}

/** Returns the remaining milliseconds of a deadline, rounded up so that nothing expires early. */
export function remainingOf({ clock, atMs, ttlMs }: Deadline, now: Readings): number {
  const leftMs = Math.max(0, Math.ceil(atMs - now[clock]));
  return clock === "wall" ? leftMs : Math.min(ttlMs, leftMs);
}

type StoredId = Pick<Deadline, "kind" | "name" | "owner">;

/** Memory of a deadline without its texts. */
export const deadlineBytes = 180;

function memoryOf({ kind, name, owner }: StoredId): number {
  // Other kinds repeat their texts in their id, and a character of these can need two bytes.
  return deadlineBytes + (kind === "key" ? 1 : 4) * (name.length + owner.length);
}

/** Returns the id of a deadline. */
export function idOf({ kind, name, owner }: StoredId): DeadlineId {
  return { kind, key: Buffer.from(name, "latin1"), owner };
}

/** Returns the key of a deadline in its map. */
function textOf({ kind, name, owner }: StoredId): string {
  // The length shows where the name of the lock ends and the owner begins, so that no two ids are
  // equal.
  return kind === "key" ? name : `${kind}${name.length}:${name}${owner}`;
}
