import { hasFeature } from "../../../cluster/feature-level.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { ScanItem } from "../../../storage/commands/queries.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Consistency, HeldPart } from "../../base/api/service.ts";
import { KeysLost, type DamagedKeys } from "../../routing/damage.ts";
import { snapshotExpired } from "../../routing/failures.ts";
import type { Call } from "./call.ts";
import type { Guard } from "./guard.ts";
import type { ListMoment } from "./moments.ts";

/** The range of keys, and how to read it. */
export interface ScanRange {
  /** All keys of the range begin with it. */
  readonly prefix: Uint8Array;
  readonly start: Uint8Array;
  /** The first key after the range. Null: the range has no end. */
  readonly end: Uint8Array | null;
  readonly keysOnly: boolean;
  /** Begins with the last key. Needs the feature `list_modes`. */
  readonly reverse?: boolean;
  /** Asks for the TTL groups of the keys. They are left out while older nodes run. */
  readonly withGroups?: true;
  /** Number of keys that the caller expects to read. */
  readonly limit: number;
  readonly bytesMax: number;
  readonly consistency: Consistency;
  /** If set, all chunks show this moment. The consistency must be linearizable. */
  readonly moment?: ListMoment | undefined;
  /** If set, the scan leaves out the shards in `skipped`, and those that it cannot read. */
  readonly partial?: { readonly skipped: readonly number[] } | undefined;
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
  readonly held: HeldPart;
  items: readonly ScanItem[];
  at: number;
  hasMore: boolean;
  /** The next damaged keys. A partial, ascending scan reads up to them, and then skips them. */
  gap?: DamagedKeys | undefined;
  /** Number of keys that the scan had returned when the current chunk was read. */
  takenBefore: number;
}

const chunkItemsMin = 8;
const chunkBytesMin = 64 * 1024;

/**
 * Reads a range of keys from several shards in byte order. Reads each shard in chunks and merges
 * them. Each chunk has the requested consistency, but only a `moment` makes the whole result a
 * snapshot. When the ring changes, it drops its chunks and continues with the new shards.
 */
export class MergedScan {
  /** The shards whose keys a partial scan has left out, wholly or from some key on. */
  readonly missing: ShardId[];
  /** The damaged ranges that a partial scan has left out. */
  readonly lost: DamagedKeys[] = [];
  readonly #guard: Guard;
  readonly #call: Call;
  readonly #range: ScanRange;
  readonly #held = new Map<ShardId, HeldPart>();
  readonly #chunkItems: number;
  readonly #chunkBytes: number;
  /**
   * The shards that still have keys in the range, ordered by their next key. Null if all must be
   * read anew.
   */
  #parts: ShardPart[] | null = null;
  /** Number of keys that the scan has returned. */
  #taken = 0;
  /** The last key that the scan has returned, unless it has skipped since. */
  #last: Uint8Array | null = null;
  /** The range without the keys that the scan has skipped. */
  readonly #rest: Bounds;
  /** `Router.lastMove` when the parts were chosen. */
  #lastMove = 0;

  constructor(guard: Guard, call: Call, range: ScanRange) {
    this.#guard = guard;
    this.#call = call;
    this.#range = range;
    const all = guard.map.shardsOf(range.prefix);
    this.missing = all.filter((shard) => range.partial?.skipped.includes(shard));
    this.#rest = { start: range.start, end: range.end };
    const shards = Math.max(1, all.length - this.missing.length);
    this.#chunkItems = Math.min(range.limit, chunkItemsMin + Math.ceil(range.limit / shards));
    this.#chunkBytes = Math.max(chunkBytesMin, Math.ceil(range.bytesMax / shards));
  }

  /** Returns the next key without removing it. Returns null at the end of the range. */
  async peek(): Promise<ScanItem | null> {
    const [first] = await this.#filled();
    return first?.items[first.at] ?? null;
  }

  /** Removes the next key, so that `peek` returns the key after it. */
  async take(): Promise<void> {
    const parts = await this.#filled();
    const first = parts.shift();
    if (first !== undefined) {
      this.#last = first.items[first.at]?.key ?? null;
      first.at += 1;
      this.#taken += 1;
      await this.#reinsert(parts, first);
    }
  }

  /** Skips all keys below `key`. A reverse scan skips all others. */
  async skipTo(key: Uint8Array): Promise<void> {
    const parts = await this.#filled();
    this.#parts = [];
    this.#last = null;
    this.#narrow(this.#rest, key);
    const isSkipped = (item: ScanItem | undefined): boolean =>
      item !== undefined && Buffer.compare(item.key, key) < 0 !== (this.#range.reverse === true);
    for (const part of parts) {
      while (isSkipped(part.items[part.at])) {
        part.at += 1;
      }
      if (part.at >= part.items.length && this.#narrow(part, key)) {
        part.items = [];
      }
    }
    await this.#refillAll(parts);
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

  /** Orders two parts by their next keys. */
  #compare(one: ShardPart | undefined, other: ShardPart): number {
    const [a, b] = [one?.items[one.at], other.items[other.at]];
    const order = a === undefined || b === undefined ? 0 : Buffer.compare(a.key, b.key);
    return this.#range.reverse ? -order : order;
  }

  get #hasMoved(): boolean {
    return this.#guard.map.lastMove !== this.#lastMove;
  }

  async #refillAll(parts: readonly ShardPart[]): Promise<void> {
    await Promise.all(parts.map((part) => this.#refill(part)));
    const filled = parts.filter((part) => part.at < part.items.length);
    this.#parts = this.#hasMoved ? null : filled.sort((a, b) => this.#compare(a, b));
  }

  async #filled(): Promise<ShardPart[]> {
    while (this.#parts === null) {
      const { map } = this.#guard;
      if (this.#last !== null) {
        this.#narrow(this.#rest, this.boundAfter(this.#last));
      }
      this.#lastMove = map.lastMove;
      this.#held.forEach((held) => held.release());
      const shards = map.shardsOf(this.#range.prefix).filter((id) => !this.missing.includes(id));
      const parts = shards.map((shard): ShardPart => {
        const held = this.#held.get(shard) ?? this.#call.part();
        this.#held.set(shard, held);
        const { start, end } = this.#rest;
        return {
          shard,
          held,
          items: [],
          at: 0,
          start,
          end,
          hasMore: true,
          takenBefore: this.#taken,
        };
      });
      await this.#refillAll(parts);
    }
    if (this.#lastMove !== (this.#range.moment?.lastMove ?? this.#lastMove)) {
      throw snapshotExpired("keys have moved to another shard");
    }
    return this.#parts;
  }

  async #reinsert(parts: ShardPart[], part: ShardPart): Promise<void> {
    await this.#refill(part);
    if (this.#hasMoved) {
      this.#parts = null;
      return;
    }
    if (part.at >= part.items.length) {
      return;
    }
    let low = 0;
    let high = parts.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#compare(parts[middle], part) < 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    parts.splice(low, 0, part);
  }

  /** Reads the next chunk of a shard if the current chunk has no more keys. */
  async #refill(part: ShardPart): Promise<void> {
    if (part.at < part.items.length || this.#hasMoved) {
      return;
    }
    try {
      await this.#read(part);
    } catch (error) {
      const isUnreachable = error instanceof ServiceError && error.code === "no_leader";
      if (this.#range.partial === undefined || !(isUnreachable || error instanceof KeysLost)) {
        throw error;
      }
      const keys = error instanceof KeysLost ? error.keys : null;
      if (keys !== null && !this.#range.reverse && isAhead(keys, part)) {
        part.gap = keys;
      } else {
        [part.hasMore, part.gap] = [false, undefined];
        this.missing.push(part.shard);
      }
    }
    const { gap } = part;
    if (gap === undefined || part.at < part.items.length) {
      return;
    }
    if (!part.hasMore) {
      this.lost.push(gap);
      [part.start, part.hasMore, part.gap] = [gap.end ?? part.start, gap.end !== null, undefined];
    }
    await this.#refill(part);
  }

  async #read(part: ShardPart): Promise<void> {
    part.held.release();
    if (!part.hasMore) {
      return;
    }
    const { keysOnly, withGroups, consistency } = this.#range;
    const end = part.gap?.start ?? part.end;
    if (end !== null && Buffer.compare(part.start, end) >= 0) {
      part.hasMore = false;
      return;
    }
    const hasGroups = hasFeature(this.#guard.map.featureLevel, "listed_groups");
    const value = await this.#guard.queryShard(
      part.shard,
      {
        type: "scan",
        start: part.start,
        end,
        limit: this.#nextChunkItems(part),
        bytesMax: this.#chunkBytes,
        keysOnly,
        withGroups: hasGroups ? withGroups : undefined,
        at: this.#range.moment?.revision,
        mode: this.#range.reverse ? "reverse" : undefined,
      },
      consistency,
      { ...this.#call.step(), hold: part.held.hold },
    );
    this.#call.saw({ shard: part.shard, lastMove: this.#guard.map.lastMove, value });
    const last = value.items.at(-1);
    part.items = value.items;
    part.at = 0;
    part.takenBefore = this.#taken;
    part.hasMore = value.more;
    if (last !== undefined) {
      this.#narrow(part, this.boundAfter(last.key));
    }
  }

  /**
   * Returns the size of a shard's next chunk, by its share of the latest keys. Keys with one
   * `{tag}` follow each other, and would otherwise take as many queries as there are shards.
   */
  #nextChunkItems({ items, takenBefore }: ShardPart): number {
    const { limit } = this.#range;
    const share = items.length / Math.max(1, items.length, this.#taken - takenBefore);
    const expected = chunkItemsMin + Math.ceil(share * (limit - (this.#taken % limit)));
    return Math.max(this.#chunkItems, Math.min(limit, expected));
  }
}

/** Returns whether damaged keys are among those that a part reads next, so that skipping helps. */
function isAhead({ start, end }: DamagedKeys, part: ShardPart): boolean {
  const limit = part.gap?.start ?? part.end;
  return (
    (end === null || Buffer.compare(part.start, end) < 0) &&
    (limit === null || Buffer.compare(start, limit) < 0)
  );
}
