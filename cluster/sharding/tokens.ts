import { assert } from "../assert.ts";
import type { ShardId } from "../types.ts";

/** Number of positions on the circle of hashes. They are numbered from 0 to 2^32 - 1. */
export const circle = 2 ** 32;

/** The fields of a shard that decide which part of the ring it owns. */
export interface TokenOwner {
  readonly id: ShardId;
  /** Relative share of the key space. Weight 2 gives twice as many keys as weight 1. */
  readonly weight: number;
  /**
   * Positions of the shard's tokens on the circle, ascending. Each token owns an arc: the positions
   * after the previous token on the circle, up to and including its own.
   */
  readonly tokens: readonly number[];
}

/**
 * An arc of the circle: the positions p with `from < p <= to`. If the arc crosses zero, `to` is
 * larger than `circle`.
 */
interface Arc {
  readonly from: number;
  readonly to: number;
}

interface Donor {
  readonly weight: number;
  readonly arcs: Arc[];
  owned: number;
}

/**
 * Chooses tokens for shards that join the ring one after another. Returns `count` ascending
 * positions for each new shard. Each new token splits an arc of another shard. So a new shard takes
 * keys from existing shards, but no keys move between existing shards. If the tokens of the new
 * shard are removed, every key returns to its previous shard.
 *
 * With random tokens, the largest shard would own 30 to 50 % more than the average. Instead, the
 * share of the new shard is divided into equal parts, one for each token. Each part is cut from the
 * largest arc of the shard that owns the most in relation to its weight. Afterwards the shares
 * differ by about 1/count of a shard. The map stores the tokens, so nodes never have to agree on
 * this procedure.
 */
export function chooseTokens(
  shards: readonly TokenOwner[],
  joining: readonly { readonly weight: number; readonly count: number }[],
): readonly (readonly number[])[] {
  const donors = donorsOf(shards);
  return joining.map(({ weight, count }) => {
    const arcs = donors.length === 0 ? evenArcs(count) : takeArcs(donors, weight, count);
    donors.push({ weight, arcs, owned: sizeOf(arcs) });
    return arcs.map((arc) => arc.to % circle).sort((a, b) => a - b);
  });
}
/**
 * Returns equal arcs for the first shard. It owns the whole circle wherever its tokens are, but
 * equal arcs are the best start for the shards that join later.
 */
function evenArcs(count: number): Arc[] {
  const edge = (index: number): number => Math.floor((index * circle) / count);
  return Array.from({ length: count }, (_, index) => ({ from: edge(index), to: edge(index + 1) }));
}

/** Cuts `count` arcs off the donors. Together, they are the fair share for this weight. */
function takeArcs(donors: readonly Donor[], weight: number, count: number): Arc[] {
  const weights = donors.reduce((sum, donor) => sum + donor.weight, weight);
  let need = Math.floor((circle * weight) / weights);
  const taken: Arc[] = [];
  for (let remaining = count; remaining > 0; remaining--) {
    const donor = heaviest(donors);
    const arc = removeLargestArc(donor);
    const size = Math.min(Math.ceil(need / remaining), arc.to - arc.from - 1);
    assert(size > 0, "an arc is too small to be split: too many tokens on the ring");
    taken.push({ from: arc.from, to: arc.from + size });
    donor.arcs.push({ from: arc.from + size, to: arc.to });
    donor.owned -= size;
    need -= size;
  }
  return taken;
}

/** Returns every shard that has tokens, with its arcs, in the order of `shards`. */
function donorsOf(shards: readonly TokenOwner[]): Donor[] {
  const owners = shards.filter((shard) => shard.tokens.length > 0);
  const donors = owners.map(({ weight }): Donor => ({ weight, arcs: [], owned: 0 }));
  const points = owners
    .flatMap(({ tokens }, index) => tokens.map((token) => ({ token, donor: donors[index] })))
    .sort((a, b) => a.token - b.token);
  let previous = (points.at(-1)?.token ?? 0) - circle;
  for (const { token, donor } of points) {
    // The arc that crosses zero would start below zero. It is moved by one full circle, so that all
    // its positions are positive.
    const turn = previous < 0 ? circle : 0;
    donor?.arcs.push({ from: previous + turn, to: token + turn });
    previous = token;
  }
  for (const donor of donors) {
    donor.owned = sizeOf(donor.arcs);
  }
  return donors;
}

function sizeOf(arcs: readonly Arc[]): number {
  return arcs.reduce((sum, arc) => sum + arc.to - arc.from, 0);
}

/** Returns the first of the donors that own the most in relation to their weight. */
function heaviest(donors: readonly Donor[]): Donor {
  return donors.reduce((a, b) => (b.owned / b.weight > a.owned / a.weight ? b : a));
}

/** Removes the largest arc of a donor and returns it. Of equal arcs, takes the first. */
function removeLargestArc(donor: Donor): Arc {
  let largest = 0;
  let largestSize = 0;
  for (const [index, arc] of donor.arcs.entries()) {
    if (arc.to - arc.from > largestSize) {
      largest = index;
      largestSize = arc.to - arc.from;
    }
  }
  const [arc] = donor.arcs.splice(largest, 1);
  assert(arc !== undefined, "a donor has an arc");
  return arc;
}
