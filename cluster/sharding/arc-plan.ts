import { ShardId } from "../types.ts";
import { type Arc, type Arcs, contains, hashCount, union } from "./arcs.ts";
import { circle, type TokenOwner } from "./tokens.ts";

/*
 * Plans which shards give how many hashes to which other shards. A shard either gives or takes in a
 * plan, so no key moves twice. Each arc move scans its donor, so a plan has few large transfers.
 */

/** A long computation that yields after each short step, so that its caller can do other work. */
export type Sliced<T> = Generator<undefined, T, undefined>;

/** A number of hashes that one shard gives to another in one arc move. */
export interface PlannedTransfer {
  readonly from: ShardId;
  readonly to: ShardId;
  readonly hashes: number;
}

/** The arcs of each shard that has tokens. */
export type ArcOwners = ReadonlyMap<ShardId, Arcs>;

/**
 * Maximum number of shards that give to one new shard, or take from one removed shard. Without it,
 * removing one of 1,024 shards would take 1,023 moves. The shares then differ by up to 1/64.
 */
const partnersMax = 64;
/** A transfer below this fraction of a shard is not worth a move. */
const negligibleShare = 1e-5;
/** The circle is sorted in this many parts, with a pause after each. */
const sectors = 32;
/** Above the number of shards, so that a token and the index of its shard fit into one number. */
const indexRange = 2 ** 16;

/** Returns the arcs of all shards. */
export function* ownersOf(shards: readonly TokenOwner[]): Sliced<ArcOwners> {
  const parts = Array.from({ length: sectors }, (): number[] => []);
  for (const [index, { tokens }] of shards.entries()) {
    for (const token of tokens) {
      parts[Math.floor((token * sectors) / circle)]?.push(token * indexRange + index);
    }
    yield;
  }
  const lists = shards.map((): Arc[] => []);
  let first = 0;
  let atZero: Arc[] | undefined;
  for (const part of parts) {
    for (const point of Float64Array.from(part).sort()) {
      const [list, last] = [lists[point % indexRange], Math.floor(point / indexRange)];
      list?.push({ first, last });
      atZero ??= list;
      first = last + 1;
    }
    yield;
  }
  atZero?.push({ first, last: circle - 1 });
  const owners = new Map<ShardId, Arcs>();
  for (const [index, { id, tokens }] of shards.entries()) {
    if (tokens.length > 0) {
      owners.set(id, union(lists[index] ?? [], []));
    }
    yield;
  }
  return owners;
}

/** Returns the ids from `first` on. */
export function idsFrom(first: ShardId, count: number): readonly ShardId[] {
  return Array.from({ length: count }, (_, at) => ShardId(first + at));
}

/** Plans how new shards get their equal share of the circle from the largest shards. */
export function* planAdding(
  owners: ArcOwners,
  added: readonly ShardId[],
): Sliced<PlannedTransfer[]> {
  const share = Math.floor(circle / (owners.size + added.length));
  const sizes = yield* sizesOf(owners, 1);
  const offers = takeFromLargest(sizes, share * added.length, partnersMax * added.length);
  const transfers: PlannedTransfer[] = [];
  let [at, need] = [0, share];
  for (const [from, offer] of offers) {
    for (let left = offer, to = added[at]; left > 0 && to !== undefined; to = added[at]) {
      const hashes = Math.min(left, need);
      transfers.push({ from, to, hashes });
      [left, need] = [left - hashes, need - hashes];
      if (need === 0) {
        [at, need] = [at + 1, share];
      }
    }
    yield;
  }
  return transfers.filter(({ hashes }) => hashes > negligibleShare * share);
}

/**
 * Plans how the smallest shards take the arcs of the shard `from`. Shards in `leaving` take none.
 * The plan is empty if no shard stays.
 */
export function* planRemoving(
  owners: ArcOwners,
  from: ShardId,
  leaving: ReadonlySet<ShardId>,
): Sliced<PlannedTransfer[]> {
  const size = hashCount(owners.get(from) ?? []);
  const staying = (yield* sizesOf(owners, -1)).filter(([id]) => id !== from && !leaving.has(id));
  const [[first] = [], ...others] = takeFromLargest(staying, size, partnersMax);
  if (first === undefined || size === 0) {
    return [];
  }
  const transfers = others
    .map(([to, hashes]) => ({ from, to, hashes }))
    .filter(({ hashes }) => hashes > negligibleShare * size);
  const rest = transfers.reduce((left, { hashes }) => left - hashes, size);
  return [...transfers, { from, to: first, hashes: rest }];
}

/**
 * Chooses the arcs of a transfer, to within one hash for each token.
 *
 * A new shard gets slices from all over the circle, about `tokensPerShard` for its whole share. If
 * the donor leaves or has many arcs, it gives whole arcs instead, first those that touch the arcs
 * of the taker. So the map does not grow for ever when shards come and go.
 */
export function chooseArcs(
  owners: ArcOwners,
  { from, to, hashes }: PlannedTransfer,
  how: { readonly tokensPerShard: number; readonly isRemoval: boolean },
): Arcs {
  const [owned, near] = [owners.get(from) ?? [], owners.get(to) ?? []];
  if (how.isRemoval || owned.length >= 2 * how.tokensPerShard) {
    return wholeArcs(owned, hashes, near);
  }
  const part = Math.min(1, (hashes * (owners.size + 1)) / circle);
  const count = Math.ceil(how.tokensPerShard * Math.max(part, hashes / hashCount(owned)));
  return slices(owned, hashes, count);
}

type Size = readonly [ShardId, number];

function* sizesOf(owners: ArcOwners, sign: 1 | -1): Sliced<Size[]> {
  const sizes: Size[] = [];
  for (const [id, arcs] of owners) {
    sizes.push([id, sign * hashCount(arcs)]);
    yield;
  }
  return sizes;
}

/** Takes `amount` in total from up to `countMax` of the largest sizes, making them equal. */
function takeFromLargest(sizes: readonly Size[], amount: number, countMax: number): Size[] {
  const sorted = sizes.toSorted((a, b) => b[1] - a[1]).slice(0, countMax);
  let [sum, count] = [0, 0];
  for (const [, size] of sorted) {
    if (count > 0 && (sum - amount) / count >= size) {
      break;
    }
    [sum, count] = [sum + size, count + 1];
  }
  const level = Math.ceil((sum - amount) / count);
  return sorted.slice(0, count).map(([id, size]) => [id, size - level]);
}

function sizeOf({ first, last }: Arc): number {
  return last - first + 1;
}

function wholeArcs(owned: Arcs, hashes: number, near: Arcs): Arcs {
  const touches = ({ first, last }: Arc): number =>
    Number(contains(near, first - 1)) + Number(contains(near, last + 1));
  const chosen: Arc[] = [];
  let left = hashes;
  for (const arc of owned.toSorted((a, b) => touches(b) - touches(a))) {
    const size = Math.min(left, sizeOf(arc));
    chosen.push({ first: arc.first, last: arc.first + size - 1 });
    left -= size;
  }
  return union(chosen, []);
}

/** Cuts at least `count` slices from the largest arcs, each in proportion to its arc. */
function slices(owned: Arcs, hashes: number, count: number): Arcs {
  const sources: Arc[] = [];
  let sum = 0;
  for (const arc of owned.toSorted((a, b) => sizeOf(b) - sizeOf(a))) {
    if (sources.length < count || sum < 2 * hashes) {
      sources.push(arc);
      sum += sizeOf(arc);
    }
  }
  const parts = Math.max(1, Math.round(count / sources.length));
  const chosen = sources.flatMap((arc) =>
    Array.from({ length: parts }, (_, at) => {
      const first = arc.first + Math.floor((sizeOf(arc) * at) / parts);
      const size = Math.ceil((sizeOf(arc) / parts) * (hashes / sum));
      return { first, last: Math.min(arc.last, first + size - 1) };
    }),
  );
  return union(chosen, []);
}
