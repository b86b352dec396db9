import type { LogIndex, ShardId } from "../../../cluster/types.ts";
import type { QueryResultOf, ScanItem } from "../../../storage/commands/queries.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import { isOfOutage, ServiceError } from "../../base/api/errors.ts";
import type { Consistency, HeldPart } from "../../base/api/service.ts";
import { KeysLost, type DamagedKeys } from "../../routing/damage.ts";
import { snapshotExpired } from "../../routing/failures.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { findLockedSpan, isKeyLocked } from "./locked-keys.ts";
import type { ListMoment } from "./moments.ts";

/** The range of keys, and how to read it. */
export interface ScanRange {
  /** All keys of the range begin with it. */
  readonly prefix: Uint8Array;
  readonly start: Uint8Array;
  /** The first key after the range. Null: the range has no end. */
  readonly end: Uint8Array | null;
  readonly keysOnly: boolean;
  /** Begins with the last key. */
  readonly reverse?: boolean;
  /** Asks for the TTL groups of the keys. */
  readonly withGroups?: true;
  /** Number of keys that the caller expects to read. */
  readonly limit: number;
  readonly bytesMax: number;
  readonly consistency: Consistency;
  /** If set, all chunks show this moment. The consistency must be linearizable. */
  readonly moment?: ListMoment | undefined;
  /** If set, the scan ends as soon as it is outdated; see `Pages`. */
  readonly pageStart?: PageStart | undefined;
  /** If set, the scan leaves out the shards in `skipped`, and those that it cannot read. */
  readonly partial?: { readonly skipped: readonly number[] } | undefined;
}

/** The moment at which a page has begun. */
export interface PageStart {
  /** For each shard, a position that was committed by then. */
  readonly positions: ReadonlyMap<ShardId, LogIndex>;
  /** Whether a chunk may show a later moment. */
  readonly isOutdated: boolean;
  /** Must be called with each chunk. */
  saw(shard: ShardId, chunk: QueryResultOf<"scan">): void;
}

interface Bounds {
  start: Uint8Array;
  end: Uint8Array | null;
}

/**
 * The keys of one shard in the range. `items` is the current chunk, `at` the position in it, and
 * the bounds are those of the keys that no chunk has had yet.
 */
interface ShardPart extends Bounds {
  readonly shard: ShardId;
  /** Counts the memory of `items`. */
  readonly held: HeldPart;
  items: readonly ScanItem[];
  at: number;
  hasMore: boolean;
  /** Damaged or locked keys. A partial, ascending scan reads up to them, and then skips them. */
  gap?: (DamagedKeys & { readonly isLocked?: true }) | undefined;
  /** Number of keys that the scan had returned when the current chunk was read. */
  takenBefore: number;
}

const chunkBytesMin = 64 * 1024;
const shortKeyBytes = 48;
/** Number of searches for locked keys after which a scan leaves out whole shards instead. */
const lockSearchesMax = 64;
/** Number of keys among which one search finds a locked one. */
const lockSearchKeys = 1024;

/**
 * Reads a range of keys from several shards in byte order. Reads each shard in chunks and merges
 * them. Each chunk has the requested consistency, but only a `moment` or a `pageStart` makes them
 * one moment. When the ring changes, it drops its chunks and continues with the new shards.
 *
 * Only `fill` waits. After it, the caller takes keys until a chunk is used up.
 */
export class MergedScan {
  /** The shards whose keys a partial scan has left out, wholly or in part. */
  readonly missing: ShardId[];
  /** The damaged ranges that a partial scan has left out. */
  readonly lost: DamagedKeys[] = [];
  readonly #gatekeeper: Gatekeeper;
  readonly #call: Call;
  readonly #range: ScanRange;
  readonly #chunkItems: number;
  readonly #chunkBytes: number;
  /** The parts of all shards, also those that have no keys left. */
  #parts: readonly ShardPart[] = [];
  /** The parts whose chunks have keys. The part with the next key is the last one. */
  #ready: ShardPart[] = [];
  /** The parts that need a chunk before the next key is known. */
  #drained: ShardPart[] = [];
  /** Number of keys that the scan has returned. */
  #taken = 0;
  /** The last key that the scan has returned, unless it has skipped since. */
  #last: Uint8Array | null = null;
  /** The range without the keys that the scan has skipped. */
  readonly #rest: Bounds;
  /** `Router.lastMove` when the parts were chosen. Null before the first `fill`. */
  #lastMove: number | null = null;
  #lockSearches = 0;

  constructor(gatekeeper: Gatekeeper, call: Call, range: ScanRange) {
    this.#gatekeeper = gatekeeper;
    this.#call = call;
    this.#range = range;
    const all = gatekeeper.map.shardsOf(range.prefix);
    this.missing = all.filter((shard) => range.partial?.skipped.includes(shard));
    this.#rest = { start: range.start, end: range.end };
    const shards = Math.max(1, all.length - this.missing.length);
    this.#chunkItems = Math.min(range.limit, withMargin(range.limit / shards));
    this.#chunkBytes = Math.max(chunkBytesMin, Math.ceil(range.bytesMax / shards));
  }

  /** Reads chunks until `peek` has a key. Resolves to false at the end of the range. */
  async fill(): Promise<boolean> {
    while (this.#hasMoved || this.#drained.length > 0) {
      if (this.#hasMoved) {
        this.#chooseParts();
      }
      await Promise.all(this.#drained.map((part) => this.#refill(part)));
      this.#drained.splice(0).forEach((part) => this.#place(part));
    }
    if (this.#lastMove !== (this.#range.moment?.lastMove ?? this.#lastMove)) {
      throw snapshotExpired("keys have moved to another shard");
    }
    return this.#ready.length > 0 && this.#range.pageStart?.isOutdated !== true;
  }

  /** Releases the memory of all chunks. The scan must not be used afterwards. */
  release(): void {
    this.#parts.forEach((part) => part.held.release());
  }

  /** Returns the next key without removing it. Returns null if `fill` is due. */
  peek(): ScanItem | null {
    const part = this.#drained.length === 0 ? this.#ready.at(-1) : undefined;
    return part?.items[part.at] ?? null;
  }

  /** Like `peek`, but removes the key. */
  take(): ScanItem | null {
    const item = this.peek();
    const part = item && this.#ready.pop();
    if (item !== null && part) {
      this.#last = item.key;
      this.#taken += 1;
      part.at += 1;
      this.#place(part);
    }
    return item;
  }

  /** Skips all keys below `key`. A reverse scan skips all others. */
  skipTo(key: Uint8Array): void {
    this.#last = null;
    this.#narrow(this.#rest, key);
    const isSkipped = (item: ScanItem | undefined): boolean =>
      item !== undefined && Buffer.compare(item.key, key) < 0 !== (this.#range.reverse === true);
    for (const part of [...this.#ready.splice(0), ...this.#drained.splice(0)]) {
      while (isSkipped(part.items[part.at])) {
        part.at += 1;
      }
      if (part.at >= part.items.length && this.#narrow(part, key)) {
        part.items = [];
      }
      this.#place(part);
    }
  }

  /** Moves the bound at which the scan reads forward to `key`. Returns whether it has moved. */
  #narrow(bounds: Bounds, key: Uint8Array): boolean {
    const { reverse } = this.#range;
    const moves = reverse
      ? bounds.end === null || Buffer.compare(key, bounds.end) < 0
      : Buffer.compare(bounds.start, key) < 0;
    if (moves) {
      bounds[reverse ? "end" : "start"] = key;
    }
    return moves;
  }

  /** Returns the bound between a key and those that the scan returns later. */
  boundAfter(key: Uint8Array): Uint8Array {
    return this.#range.reverse ? key : keyAfter(key);
  }

  get #hasMoved(): boolean {
    return this.#gatekeeper.map.lastMove !== this.#lastMove;
  }

  /** Drops all chunks, and continues after the last key with the shards of the present ring. */
  #chooseParts(): void {
    const { map } = this.#gatekeeper;
    if (this.#last !== null) {
      this.#narrow(this.#rest, this.boundAfter(this.#last));
    }
    this.#lastMove = map.lastMove;
    this.release();
    const shards = map.shardsOf(this.#range.prefix).filter((id) => !this.missing.includes(id));
    this.#parts = shards.map((shard) => ({
      shard,
      held: this.#call.part(),
      items: [],
      at: 0,
      start: this.#rest.start,
      end: this.#rest.end,
      hasMore: true,
      takenBefore: this.#taken,
    }));
    this.#ready = [];
    this.#drained = [...this.#parts];
  }

  /** Adds a part to `#ready` or to `#drained`, unless it has no keys left. */
  #place(part: ShardPart): void {
    const item = part.items[part.at];
    if (item === undefined) {
      if (part.hasMore || part.gap !== undefined) {
        this.#drained.push(part);
      } else {
        part.items = [];
        part.held.release();
      }
      return;
    }
    const ready = this.#ready;
    const direction = this.#range.reverse ? -1 : 1;
    let low = 0;
    let high = ready.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      const other = ready[middle];
      const key = other?.items[other.at]?.key ?? item.key;
      if (direction * compareKeys(key, item.key, this.#range.prefix.length) > 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    ready.push(part);
    for (let at = ready.length - 1; at > low; at--) {
      ready[at] = ready[at - 1] ?? part;
    }
    ready[low] = part;
  }

  /** Reads the next chunk of a shard if the current chunk has no more keys. */
  async #refill(part: ShardPart): Promise<void> {
    if (part.at < part.items.length || this.#hasMoved) {
      return;
    }
    try {
      await this.#read(part);
    } catch (error) {
      const gap = await this.#gapOf(part, error);
      part.gap = gap ?? undefined;
      if (gap === null) {
        part.hasMore = false;
        this.#noteMissing(part.shard);
      }
    }
    const { gap } = part;
    if (gap === undefined || part.at < part.items.length) {
      return;
    }
    if (!part.hasMore) {
      if (gap.isLocked !== true) {
        this.lost.push(gap);
      } else if (gap.end === null || Buffer.compare(gap.start, gap.end) < 0) {
        this.#noteMissing(part.shard);
      }
      this.#narrow(part, gap.end ?? part.start);
      part.hasMore = gap.end !== null;
      part.gap = undefined;
    }
    await this.#refill(part);
  }

  #noteMissing(shard: ShardId): void {
    if (!this.missing.includes(shard)) {
      this.missing.push(shard);
    }
  }

  /**
   * Returns the keys that a partial scan skips after a failed read, or null if it leaves out the
   * rest of the shard. Throws the error if the scan must fail.
   */
  async #gapOf(part: ShardPart, error: unknown): Promise<NonNullable<ShardPart["gap"]> | null> {
    const { partial, reverse } = this.#range;
    const isUnreachable = error instanceof ServiceError && error.code === "no_leader";
    if (
      partial === undefined ||
      !(isUnreachable || error instanceof KeysLost || isKeyLocked(error))
    ) {
      throw error;
    }
    if (reverse === true) {
      return null;
    }
    if (error instanceof KeysLost) {
      return error.keys !== null && isAhead(error.keys, part) ? error.keys : null;
    }
    // Only a lock whose home shard is lost is refused at once, as a search needs it.
    const isQuick = isKeyLocked(error) && isOfOutage(error);
    return isQuick && this.#lockSearches++ < lockSearchesMax
      ? this.#findLocked(part).catch((second: unknown) => this.#gapOf(part, second))
      : null;
  }

  async #findLocked(part: ShardPart): Promise<NonNullable<ShardPart["gap"]>> {
    const { shard, start, held } = part;
    const range = { start, end: part.gap?.start ?? part.end };
    const query = { type: "scan", ...range, bytesMax: chunkBytesMin, keysOnly: true } as const;
    const ask = (end: Uint8Array | null, limit: number, consistency: Consistency) => {
      const context = { ...this.#call.step(), hold: held.hold };
      return this.#gatekeeper.queryShard(shard, { ...query, end, limit }, consistency, context);
    };
    const known = await ask(range.end, lockSearchKeys, { type: "stale" });
    const span = await findLockedSpan(range, known, (end) => ask(end, 1, this.#range.consistency));
    return { shard, ...span, isLocked: true };
  }

  async #read(part: ShardPart): Promise<void> {
    const limit = this.#nextChunkItems(part);
    part.items = [];
    part.held.release();
    const end = part.gap?.start ?? part.end;
    if (!part.hasMore || (end !== null && Buffer.compare(part.start, end) >= 0)) {
      part.hasMore = false;
      return;
    }
    const chunk = await this.#ask(part, limit);
    const last = chunk.items.at(-1);
    part.items = chunk.items;
    part.at = 0;
    part.takenBefore = this.#taken;
    part.hasMore = chunk.more;
    if (last !== undefined) {
      this.#narrow(part, this.boundAfter(last.key));
    }
  }

  /** Reads the first keys within the bounds of a part. */
  async #ask(part: ShardPart, limit: number): Promise<QueryResultOf<"scan">> {
    const { keysOnly, withGroups, consistency, pageStart } = this.#range;
    const value = await this.#gatekeeper.queryShard(
      part.shard,
      {
        type: "scan",
        start: part.start,
        end: part.gap?.start ?? part.end,
        limit,
        bytesMax: this.#chunkBytes,
        keysOnly,
        withGroups,
        at: this.#range.moment?.revision,
        mode: this.#range.reverse ? "reverse" : undefined,
        since: pageStart?.positions.get(part.shard),
      },
      consistency,
      { ...this.#call.step(), hold: part.held.hold },
    );
    this.#call.saw({ shard: part.shard, lastMove: this.#gatekeeper.map.lastMove, value });
    pageStart?.saw(part.shard, value);
    return value;
  }

  /**
   * Returns the size of a shard's next chunk, by its share of the latest keys. Keys with one
   * `{tag}` follow each other, and would otherwise take as many queries as there are shards.
   */
  #nextChunkItems({ items, takenBefore }: ShardPart): number {
    const { limit } = this.#range;
    const share = items.length / Math.max(1, items.length, this.#taken - takenBefore);
    const expected = withMargin(share * (limit - (this.#taken % limit)));
    return Math.max(this.#chunkItems, Math.min(limit, expected));
  }
}

/**
 * Returns how many keys to ask of a shard that has `expected` keys of a page on average. With two
 * standard deviations more, few pages need a second query.
 */
function withMargin(expected: number): number {
  return Math.ceil(expected + 2 * Math.sqrt(expected)) + 1;
}

/**
 * Orders keys whose first `equalBytes` are equal. The next few bytes mostly decide, and take less
 * time than a call of `Buffer.compare`.
 */
function compareKeys(one: Uint8Array, other: Uint8Array, equalBytes: number): number {
  const length = Math.min(one.length, other.length, equalBytes + shortKeyBytes);
  for (let at = equalBytes; at < length; at++) {
    if (one[at] !== other[at]) {
      return (one[at] ?? 0) - (other[at] ?? 0);
    }
  }
  return Buffer.compare(one, other);
}

/** Returns whether damaged keys are among those that a part reads next, so that skipping helps. */
function isAhead({ start, end }: DamagedKeys, part: ShardPart): boolean {
  const limit = part.gap?.start ?? part.end;
  return (
    (end === null || Buffer.compare(part.start, end) < 0) &&
    (limit === null || Buffer.compare(start, limit) < 0)
  );
}
