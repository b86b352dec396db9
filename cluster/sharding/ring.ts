import { assert } from "../assert.ts";
import { metaShard, type ShardId } from "../types.ts";
import { hashOf, noRoutingRules, type RoutingRule, tagOf } from "./routing.ts";
import { circle, type TokenOwner } from "./tokens.ts";

/**
 * The consistent-hash ring of one cluster map. A key belongs to the shard that owns the first token
 * at or after the hash of the key. A ring is immutable: a new map needs a new ring. Nodes with
 * equal maps agree on the shard of every key.
 */
export class Ring {
  readonly #tokens: Uint32Array;
  /** `#owners[i]` is the shard that owns the token `#tokens[i]` and the arc that ends there. */
  readonly #owners: ShardId[];
  /**
   * Makes lookups fast. The circle is divided into equal parts, at least as many as there are
   * tokens. `#starts[i]` is the index of the first token at or after the start of part i. So a
   * lookup searches only the tokens of one part, usually one or two.
   */
  readonly #starts: Uint32Array;
  /** Shift that converts a hash to the part of the circle that contains it: `hash >>> #shift`. */
  readonly #shift: number;

  /** Creates a ring from a valid ClusterMap. Only the shards are used. */
  constructor(map: {
    readonly shards: readonly TokenOwner[];
    readonly routing?: readonly RoutingRule[];
  }) {
    assert((map.routing ?? []).length === 0, noRoutingRules);
    const count = map.shards.reduce((sum, { tokens }) => sum + tokens.length, 0);
    assert(count > 0, "a ring needs a token");
    const bits = Math.max(1, Math.ceil(Math.log2(count)));
    this.#shift = 32 - bits;
    this.#starts = startsOf(map.shards, bits);
    this.#tokens = new Uint32Array(count);
    this.#owners = new Array<ShardId>(count).fill(metaShard);
    // Writes wait for a new ring after each arc move. Sorting each part alone is much faster.
    const ends = this.#starts.slice();
    for (const { id, tokens } of map.shards) {
      for (const token of tokens) {
        const part = token >>> this.#shift;
        this.#insert(token, id, this.#starts[part] ?? 0, ends[part] ?? 0);
        ends[part] = (ends[part] ?? 0) + 1;
      }
    }
  }

  shardOf(key: Uint8Array): ShardId {
    return this.#ownerAt(this.#indexOf(hashOf(key)));
  }

  /** Returns the shard of all keys that begin with `prefix`, or null if there may be several. */
  shardOfPrefix(prefix: Uint8Array): ShardId | null {
    return tagOf(prefix) === null ? null : this.shardOf(prefix);
  }

  /** Returns the fraction of the circle that each shard owns. Shards without tokens are omitted. */
  shares(): ReadonlyMap<ShardId, number> {
    const shares = new Map<ShardId, number>();
    let previous = (this.#tokens.at(-1) ?? 0) - circle;
    for (const [index, token] of this.#tokens.entries()) {
      const owner = this.#ownerAt(index);
      shares.set(owner, (shares.get(owner) ?? 0) + (token - previous) / circle);
      previous = token;
    }
    return shares;
  }

  /**
   * Returns the index of the first token at or after `hash`, by binary search. If the hash is above
   * the last token, this is the first token of the circle.
   */
  #indexOf(hash: number): number {
    const tokens = this.#tokens;
    const part = hash >>> this.#shift;
    let low = this.#starts[part] ?? 0;
    let high = this.#starts[part + 1] ?? 0;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((tokens[middle] ?? 0) < hash) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low === tokens.length ? 0 : low;
  }

  /** Adds a token to the sorted tokens from `start` to before `end`. */
  #insert(token: number, owner: ShardId, start: number, end: number): void {
    let at = end;
    for (; at > start && (this.#tokens[at - 1] ?? 0) > token; at--) {
      this.#tokens[at] = this.#tokens[at - 1] ?? 0;
      this.#owners[at] = this.#ownerAt(at - 1);
    }
    this.#tokens[at] = token;
    this.#owners[at] = owner;
  }

  #ownerAt(index: number): ShardId {
    const owner = this.#owners[index];
    assert(owner !== undefined, "every token has an owner");
    return owner;
  }
}

/** Returns the number of tokens before each of the 2^bits parts of the circle, and their total. */
function startsOf(shards: readonly TokenOwner[], bits: number): Uint32Array {
  const starts = new Uint32Array(2 ** bits + 1);
  for (const { tokens } of shards) {
    for (const token of tokens) {
      const next = (token >>> (32 - bits)) + 1;
      starts[next] = (starts[next] ?? 0) + 1;
    }
  }
  for (let part = 1; part < starts.length; part++) {
    starts[part] = (starts[part] ?? 0) + (starts[part - 1] ?? 0);
  }
  return starts;
}
