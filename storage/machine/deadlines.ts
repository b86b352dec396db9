import { firstFeatureLevel } from "../../cluster/feature-level.ts";
import type { Revision } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../commands/command-codec.ts";
import type { Command } from "../commands/commands.ts";
import type { ExpireCommand, TtlCheckpointCommand } from "../commands/time-commands.ts";
import { textOf } from "../disk/key-ranges.ts";
import { DeadlineHeap, type Timed } from "./deadline-heap.ts";

/** Things that can expire: a key, the holder of a lock, or a place in the queue of a lock. */
export type DeadlineKind = ExpireCommand["kind"];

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
  /**
   * Maximum time between two checkpoints of one record. A record with a shorter time to live gets a
   * checkpoint after each quarter of that time, but at most once a second.
   */
  readonly checkpointIntervalMs: number;
  /** Maximum number of records in one checkpoint. */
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
interface Deadline extends Timed {
  readonly kind: DeadlineKind;
  /** The key of the id, with one character per byte. */
  readonly name: string;
  readonly owner: string;
  revision: Revision;
  ttlMs: number;
  /** Monotonic time at which the record expires, in milliseconds. */
  atMs: number;
}

/**
 * Maximum time between two calls of `due` while a replica is the leader. After a longer pause, the
 * replica counts as a new leader.
 */
const leadGapMs = 1500;
const checkpointStepMinMs = 1000;
/**
 * Maximum number of deadlines that one call of `due` handles, so that it does not block the event
 * loop for long.
 */
const wakesMax = 16_384;
/** Maximum size of the records that the expirations of one call of `due` change. */
const dueBytesMax = 4 * 1024 * 1024;
/** Rate at which checkpoints may rewrite rows of locks and groups, and the size of a burst. */
const checkpointBytesPerMs = 256;
const checkpointBytesMax = 1024 * 1024;
/** Records that the rate has excluded come earlier next time, so others are excluded then. */
const skippedStepShare = 0.8;

/** Returns the size of the records that a command for a deadline changes. */
export interface DeadlineCosts {
  readonly expiration: (of: DeadlineId) => number;
  readonly checkpoint: (of: DeadlineId) => number;
}

/**
 * The deadlines of all records of a shard that can expire. They are not part of the state: each
 * replica measures time by its own monotonic clock, from the moment when it applies a command. Only
 * the leader proposes expirations.
 *
 * Nothing expires early. After a restart, a deadline starts again with the remaining time of the
 * last checkpoint. See "Time to live" in README.md.
 */
export class Deadlines {
  readonly #options: DeadlineOptions;
  readonly #keys = new Map<string, Deadline>();
  /** The deadlines of locks and TTL groups. */
  readonly #others = new Map<string, Deadline>();
  readonly #heap = new DeadlineHeap<Deadline>();
  #bytes = 0;
  #groups = 0;
  /** Bytes that checkpoints of locks and groups may rewrite now. Negative after a large row. */
  #checkpointBytes = 0;
  #askedMs = -Infinity;
  #graceEndMs = -Infinity;

  constructor(options: DeadlineOptions) {
    this.#options = options;
  }

  get size(): number {
    return this.#heap.size;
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

  /** Starts the time to live now, even if there is a deadline already. */
  set(of: DeadlineId, ttlMs: number, revision: Revision): void {
    this.#put(of, ttlMs, ttlMs, revision);
  }

  /**
   * Sets the deadline of a record that was read from disk. Does nothing if there is a deadline
   * already, because the existing deadline is newer.
   */
  restore(of: DeadlineId, ttlMs: number, remainingMs: number, revision: Revision): void {
    if (this.#find(of) === undefined) {
      this.#put(of, ttlMs, remainingMs, revision);
    }
  }

  remove(of: DeadlineId): void {
    const deadline = this.#find(of);
    if (deadline !== undefined) {
      this.#mapOf(deadline.kind).delete(idOf(deadline));
      this.#heap.remove(deadline);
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
   * Applies the remaining time from a checkpoint. If the deadline is later than `remainingMs` from
   * now, it moves to that time.
   */
  tighten(of: DeadlineId, remainingMs: number): void {
    const deadline = this.#find(of);
    const atMs = Math.ceil(this.#options.clock() + remainingMs);
    if (deadline !== undefined && atMs < deadline.atMs) {
      deadline.atMs = atMs;
      this.#heap.move(deadline, this.#wakeMs(deadline));
    }
  }

  /**
   * Returns the remaining milliseconds, at least 0. Returns null if this replica has no such
   * deadline.
   */
  remainingMs(of: DeadlineId): number | null {
    const deadline = this.#find(of);
    return deadline === undefined ? null : this.#remaining(deadline);
  }

  /** Returns the whole time to live, or null if this replica has no such deadline. */
  ttlMs(of: DeadlineId): number | null {
    return this.#find(of)?.ttlMs ?? null;
  }

  /** Removes all deadlines, because a snapshot has replaced the state that they belong to. */
  clear(): void {
    this.#keys.clear();
    this.#others.clear();
    this.#heap.clear();
    this.#bytes = 0;
    this.#groups = 0;
  }

  /**
   * Returns the encoded commands that the leader should propose now: expirations, and at most one
   * checkpoint. Returns at most `limit` commands, and fewer if they change large records.
   */
  due(limit: number, costs: DeadlineCosts): readonly Uint8Array[] {
    const { clock, graceMs, reofferMs, checkpointRecordsMax } = this.#options;
    const now = clock();
    if (now - this.#askedMs > leadGapMs) {
      this.#graceEndMs = now + graceMs;
    }
    const earnedBytes = (now - this.#askedMs) * checkpointBytesPerMs;
    this.#checkpointBytes = Math.min(checkpointBytesMax, this.#checkpointBytes + earnedBytes);
    this.#askedMs = now;
    const commands: Uint8Array[] = [];
    const remaining: TtlCheckpointCommand["remaining"][number][] = [];
    let bytesLeft = dueBytesMax;
    for (let wakes = 0; wakes < wakesMax && bytesLeft > 0; wakes++) {
      const first = this.#heap.first;
      if (first === undefined || first.wakeMs > now || commands.length >= limit) {
        break;
      }
      if (now < first.atMs) {
        const hasRoom = remaining.length < checkpointRecordsMax && commands.length + 1 < limit;
        const isAffordable = !hasRoom || this.#affordsCheckpoint(first, costs);
        if (hasRoom && isAffordable) {
          remaining.push(this.#checkpoint(first));
        }
        this.#heap.move(first, this.#wakeMs(first, isAffordable ? 1 : skippedStepShare));
      } else if (now < this.#graceEndMs) {
        this.#heap.move(first, Math.ceil(this.#graceEndMs));
      } else {
        const of = publicId(first);
        commands.push(encode({ type: "expire", ...of, deadlineRevision: first.revision }));
        bytesLeft -= costs.expiration(of);
        this.#heap.move(first, Math.ceil(now + reofferMs));
      }
    }
    if (remaining.length > 0) {
      commands.push(encode({ type: "ttl_checkpoint", remaining }));
    }
    return commands;
  }

  /**
   * Checks whether the rate allows a checkpoint, and counts it. Places in the queues of locks leave
   * half of a burst for holders and groups, because there can be many of them.
   */
  #affordsCheckpoint(deadline: Deadline, costs: DeadlineCosts): boolean {
    if (deadline.kind === "key") {
      return true;
    }
    const reservedBytes = deadline.kind === "lock_waiter" ? checkpointBytesMax / 2 : 0;
    const isAllowed = this.#checkpointBytes > reservedBytes;
    this.#checkpointBytes -= isAllowed ? costs.checkpoint(publicId(deadline)) : 0;
    return isAllowed;
  }

  #put(of: DeadlineId, ttlMs: number, remainingMs: number, revision: Revision): void {
    const atMs = Math.ceil(this.#options.clock() + remainingMs);
    const known = this.#find(of);
    if (known !== undefined) {
      known.revision = revision;
      known.ttlMs = ttlMs;
      known.atMs = atMs;
      this.#heap.move(known, this.#wakeMs(known));
      return;
    }
    const { kind, owner } = of;
    const name = textOf(of.key);
    const deadline: Deadline = { kind, name, owner, revision, ttlMs, atMs, wakeMs: 0, place: -1 };
    deadline.wakeMs = this.#wakeMs(deadline);
    this.#mapOf(kind).set(idOf(deadline), deadline);
    this.#heap.add(deadline);
    this.#bytes += memoryOf(deadline);
    this.#groups += Number(kind === "group");
  }

  #find({ kind, key, owner }: DeadlineId): Deadline | undefined {
    return this.#mapOf(kind).get(idOf({ kind, name: textOf(key), owner }));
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

  #checkpoint(deadline: Deadline): TtlCheckpointCommand["remaining"][number] {
    return {
      ...publicId(deadline),
      deadlineRevision: deadline.revision,
      remainingMs: this.#remaining(deadline),
    };
  }

  /** Returns the remaining milliseconds, rounded up so that nothing expires early. */
  #remaining({ atMs, ttlMs }: Deadline): number {
    return Math.max(0, Math.min(ttlMs, Math.ceil(atMs - this.#options.clock())));
  }
}

function encode(command: Command): Uint8Array {
  const level = firstFeatureLevel;
  return encodeCommandEnvelope({ level, request: null, idempotency: null, command });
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
