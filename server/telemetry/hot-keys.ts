import type { ShardId } from "../../cluster/types.ts";

/** A key that gets a large part of the requests for its shard. */
export interface HotKey {
  readonly shard: ShardId;
  readonly key: Uint8Array;
  /** Part of the requests for the shard that use this key, from 0 to 1. */
  readonly share: number;
  /** Part of all requests that use this shard. */
  readonly shardShare: number;
}

interface HotKeysOptions {
  readonly clock: () => number;
  readonly random: () => number;
}

/** On average, one of this number of requests is counted. */
const sampledOne = 16;
/** Number of keys that are counted at the same time. It limits the memory. */
const keysMax = 256;
/** Time after which all counts are halved, so that recent requests count most. */
const halveAfterMs = 10_000;
/** A key with fewer counted requests may look hot by chance. */
const countMin = 10;
const shareMin = 0.05;

interface Count {
  readonly shard: ShardId;
  count: number;
  /** Part of `count` that may belong to keys which are no longer counted. */
  inherited: number;
}

/**
 * Finds the keys with most requests among a sample of the requests of this node's clients.
 *
 * It counts a limited number of keys. A new key replaces the key with the lowest count and inherits
 * this count (the algorithm "Space-Saving"). So no hot key is missed, however many other keys the
 * clients use.
 */
export class HotKeys {
  readonly #options: HotKeysOptions;
  /** Counts by key, as text with one character per byte. */
  readonly #keys = new Map<string, Count>();
  readonly #shards = new Map<ShardId, number>();
  /** No key has a lower count than this. It makes the search for the rarest key short. */
  #lowest = 0;
  #halvedMs: number;

  constructor(options: HotKeysOptions) {
    this.#options = options;
    this.#halvedMs = options.clock();
  }

  /** Counts a request for a key, if it belongs to the sample. */
  note(shard: ShardId, key: Uint8Array): void {
    if (this.#options.random() * sampledOne >= 1) {
      return;
    }
    this.#age();
    this.#shards.set(shard, (this.#shards.get(shard) ?? 0) + 1);
    const name = Buffer.from(key).toString("latin1");
    const known = this.#keys.get(name);
    if (known !== undefined) {
      known.count += 1;
      return;
    }
    const inherited = this.#keys.size < keysMax ? 0 : this.#dropRarest();
    this.#lowest = Math.min(this.#lowest, inherited + 1);
    this.#keys.set(name, { shard, count: inherited + 1, inherited });
  }

  /** Returns the hot keys. Keys with more requests come first. */
  list(): readonly HotKey[] {
    this.#age();
    const total = [...this.#shards.values()].reduce((sum, count) => sum + count, 0);
    return [...this.#keys]
      .map(([name, { shard, count, inherited }]) => ({ name, shard, sure: count - inherited }))
      .filter(({ sure }) => sure >= countMin)
      .toSorted((a, b) => b.sure - a.sure)
      .map(({ name, shard, sure }) => {
        const ofShard = this.#shards.get(shard) ?? sure;
        const key = Buffer.from(name, "latin1");
        return { shard, key, share: sure / ofShard, shardShare: ofShard / total };
      })
      .filter(({ share }) => share >= shareMin);
  }

  /** Removes the key with the lowest count, and returns this count. */
  #dropRarest(): number {
    let rarest = "";
    let lowest = Infinity;
    for (const [name, { count }] of this.#keys) {
      if (count < lowest) {
        lowest = count;
        rarest = name;
        if (count <= this.#lowest) {
          break;
        }
      }
    }
    this.#lowest = lowest;
    this.#keys.delete(rarest);
    return lowest;
  }

  #age(): void {
    const periods = Math.floor((this.#options.clock() - this.#halvedMs) / halveAfterMs);
    if (periods === 0) {
      return;
    }
    this.#halvedMs += periods * halveAfterMs;
    const factor = 0.5 ** periods;
    this.#lowest *= factor;
    for (const [name, known] of this.#keys) {
      known.count *= factor;
      known.inherited *= factor;
      if (known.count < 0.5) {
        this.#keys.delete(name);
      }
    }
    this.#shards.forEach((count, shard) => this.#shards.set(shard, count * factor));
  }
}
