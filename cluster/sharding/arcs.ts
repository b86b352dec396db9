import type { ShardId } from "../types.ts";
import { hashOf } from "./routing.ts";
import { circle, type TokenOwner } from "./tokens.ts";

/** The hashes from `first` to `last`, both included. An arc never crosses zero. */
export interface Arc {
  readonly first: number;
  readonly last: number;
}

/** A set of hashes. Its arcs are in ascending order, and neither overlap nor touch. */
export type Arcs = readonly Arc[];

/** One attempt to give arcs to another shard. */
export interface ArcMove {
  /** At least 1, and higher than the id of every earlier attempt in the cluster. */
  readonly id: number;
  readonly from: ShardId;
  readonly to: ShardId;
  readonly arcs: Arcs;
}

/** Returns the hashes that one of these shards owns. */
export function arcsOf(shards: readonly TokenOwner[], shard: ShardId): Arcs {
  const own = shards.find(({ id }) => id === shard)?.tokens ?? [];
  // Merging each list with the shard's own is much faster than sorting all tokens.
  const firsts = own.map((_, at) => (own[at - 1] ?? -1) + 1);
  let highest = -1;
  for (const { id, tokens } of shards) {
    highest = Math.max(highest, tokens.at(-1) ?? -1);
    for (let [from, at] = [0, 0]; id !== shard && from < tokens.length && at < own.length;) {
      const token = tokens[from] ?? 0;
      if ((own[at] ?? 0) < token) {
        at += 1;
      } else {
        firsts[at] = Math.max(firsts[at] ?? 0, token + 1);
        from += 1;
      }
    }
  }
  const arcs = own.map((last, at) => ({ first: firsts[at] ?? 0, last }));
  if (firsts[0] === 0) {
    arcs.push({ first: highest + 1, last: circle - 1 });
  }
  return union(arcs, []);
}

/** Returns whether a set contains a hash. */
export function contains(arcs: Arcs, hash: number): boolean {
  let [low, high] = [0, arcs.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((arcs[middle]?.last ?? 0) < hash) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return (arcs[low]?.first ?? circle) <= hash;
}

/** Returns whether a set contains the hash of a key, or of the name of a lock or a TTL group. */
export function containsKey(arcs: Arcs, key: Uint8Array): boolean {
  return contains(arcs, hashOf(key));
}

/** Returns the hashes that are in either list. The lists may be in any order. */
export function union(a: readonly Arc[], b: readonly Arc[]): Arcs {
  const merged: Arc[] = [];
  for (const arc of [...a, ...b].sort((x, y) => x.first - y.first)) {
    const before = merged.at(-1);
    if (before !== undefined && arc.first <= before.last + 1) {
      merged[merged.length - 1] = { first: before.first, last: Math.max(before.last, arc.last) };
    } else if (arc.first <= arc.last) {
      merged.push(arc);
    }
  }
  return merged;
}

/** Returns the hashes of `a` that are not in `b`. */
export function difference(a: Arcs, b: Arcs): Arcs {
  return complement(union(complement(a), b));
}

/** Returns the hashes that are in both sets. */
export function intersection(a: Arcs, b: Arcs): Arcs {
  return difference(a, complement(b));
}

/** Returns the number of hashes in a set. */
export function hashCount(arcs: Arcs): number {
  return arcs.reduce((sum, { first, last }) => sum + last - first + 1, 0);
}

/** Returns whether a list is a set as `Arcs` describes it. */
export function areArcs(arcs: readonly Arc[]): boolean {
  return arcs.every(
    ({ first, last }, at) =>
      Number.isInteger(first) &&
      Number.isInteger(last) &&
      first > (arcs[at - 1]?.last ?? -2) + 1 &&
      first <= last &&
      last < circle,
  );
}

function complement(arcs: Arcs): Arcs {
  return [...arcs, { first: circle, last: circle }]
    .map(({ first }, at) => ({ first: (arcs[at - 1]?.last ?? -1) + 1, last: first - 1 }))
    .filter(({ first, last }) => first <= last);
}
