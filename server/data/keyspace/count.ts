import { assert } from "../../../cluster/assert.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { FolderSize, RangeCount, RangeSizes } from "../../../storage/commands/queries.ts";
import { snapshotExpired } from "../../routing/failures.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import type { Listing } from "./listing.ts";
import type { ScanRange } from "./merged-scan.ts";

/** One page of a count. `listing` is null if the shards have counted by themselves. */
export interface CountPage extends RangeCount {
  readonly listing: Listing | null;
}

/** Number of keys and of stored bytes that all shards together read for one page. */
const pageKeys = 131_072;
const pageBytes = 64 * 1024 * 1024;
/** Memory of the folders that all shards together return for one page; see `folderBytes`. */
const pageFolderBytes = 1024 * 1024;

/** The keys to count. With `sizesBy`, a delimiter that may be empty, the count has `sizes`. */
type CountRange = ScanRange & { readonly sizesBy?: Uint8Array };

/** Counts the first keys of a range. The shards send only numbers. */
export async function countKeys(
  gatekeeper: Gatekeeper,
  range: CountRange,
  call: Call,
): Promise<CountPage> {
  const isEmpty = range.end !== null && Buffer.compare(range.start, range.end) >= 0;
  let counted: RangeCount | null = isEmpty ? { count: 0, next: null } : null;
  while (counted === null) {
    counted = await countOnRing(gatekeeper, range, call);
  }
  return { ...counted, listing: null };
}

/** Resolves to null if keys have moved meanwhile. */
async function countOnRing(
  gatekeeper: Gatekeeper,
  range: CountRange,
  call: Call,
): Promise<RangeCount | null> {
  const { lastMove } = gatekeeper.map;
  if (lastMove !== (range.moment?.lastMove ?? lastMove)) {
    throw snapshotExpired("keys have moved to another shard");
  }
  const shards = gatekeeper.map.shardsOf(range.prefix);
  const answers = new Map<ShardId, RangeCount>();
  const page: { next: Uint8Array | null } = { next: null };
  const isBeyond = (end: Uint8Array | null): boolean =>
    page.next !== null && (end === null || Buffer.compare(page.next, end) < 0);
  const ask = async (shard: ShardId, share: number): Promise<void> => {
    const { next } = page;
    const query = {
      type: "scan",
      mode: "count",
      start: range.start,
      end: next ?? range.end,
      limit: Math.ceil(share * Math.min(range.limit, pageKeys / shards.length)),
      bytesMax: Math.ceil((share * pageBytes) / shards.length),
      keysOnly: true,
      at: range.moment?.revision,
      since: range.pageStart?.positions.get(shard),
      sizes: range.sizesBy && {
        delimiter: range.sizesBy,
        skip: range.prefix.length,
        folderBytesMax: Math.ceil((share * pageFolderBytes) / shards.length),
      },
    } as const;
    const value = await gatekeeper.queryShard(shard, query, range.consistency, call.step());
    call.saw({ shard, lastMove: gatekeeper.map.lastMove, value });
    range.pageStart?.saw(shard, value);
    assert(value.counted !== undefined, "a shard answers a count with a number");
    const reached = value.counted.next ?? next;
    answers.set(shard, { ...value.counted, next: reached });
    page.next = isBeyond(reached) ? page.next : reached;
  };
  for (let open = shards; open.length > 0 && range.pageStart?.isOutdated !== true;) {
    // The others may do twice as much as the first shard, so that they seldom stop before it.
    const share = answers.size === 0 ? 1 : 2;
    // In a long range, one shard works at a time, which leaves room for other requests.
    const asked = answers.size === 0 || page.next !== null ? open.slice(0, 1) : open;
    await Promise.all(asked.map((shard) => ask(shard, share)));
    if (gatekeeper.map.lastMove !== lastMove) {
      return null;
    }
    const passed = [...answers].filter(([, { count, next }]) => count > 0 && isBeyond(next));
    open = [...shards.filter((shard) => !answers.has(shard)), ...passed.map(([shard]) => shard)];
  }
  const count = [...answers.values()].reduce((sum, each) => sum + each.count, 0);
  return { count, ...page, sizes: range.sizesBy && joinedSizes([...answers.values()]) };
}

function joinedSizes(answers: readonly RangeCount[]): RangeSizes {
  const folders = new Map<string, FolderSize>();
  for (const { name, count, bytes } of answers.flatMap(({ sizes }) => sizes?.folders ?? [])) {
    const sum = folders.get(name) ?? { count: 0, bytes: 0 };
    folders.set(name, { name, count: sum.count + count, bytes: sum.bytes + bytes });
  }
  return {
    bytes: answers.reduce((sum, { sizes }) => sum + (sizes?.bytes ?? 0), 0),
    folders: [...folders.values()].sort((a, b) => (a.name < b.name ? -1 : 1)),
  };
}

/** Counts up to `limit` results of a list. Shards cannot do so: they share common prefixes. */
export async function countListed(listing: Listing, limit: number): Promise<CountPage> {
  let count = 0;
  await listing.forEach(() => ++count < limit);
  return { count, next: (await listing.hasMore()) ? listing.position : null, listing };
}
