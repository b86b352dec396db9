import type { EntryRange } from "../../cluster/multiraft/interfaces/store.ts";
import type { OldEntries } from "../../cluster/raft/ready.ts";
import type { Entry, ShardId, Term } from "../../cluster/types.ts";
import type { FoundChanges } from "./journal.ts";
import type { EntryLocations } from "./entry-locations.ts";
import type { TurnSegment, TurnIndex } from "./turn-index.ts";

/** Maximum size of the turns that one call reads, relative to the entries that it should return. */
const readRatio = 4;
/** Maximum number of segments that are read at the same time. */
const aheadMax = 4;

/** Returns the changes of the turns in a segment, in order. Leaves out unreadable turns. */
export type ReadSegment = (segment: TurnSegment) => AsyncIterable<FoundChanges>;

/** The search for the entries of one shard. */
interface Search {
  readonly places: EntryLocations;
  readonly prevTerm: Term;
  readonly last: number;
  readonly entries: Entry[];
  next: number;
}

/** Implements `LongLog.read`. Reads each segment once, for all shards that have entries in it. */
export async function readEntries(
  index: TurnIndex,
  readSegment: ReadSegment,
  ranges: readonly EntryRange[],
  bytesMax: number,
): Promise<ReadonlyMap<ShardId, OldEntries | null>> {
  const found = new Map<ShardId, OldEntries | null>();
  const searches = new Map<ShardId, Search>();
  for (const { shard, first, last } of ranges) {
    const places = index.placesOf(shard);
    const prevTerm = places?.termAt(first - 1) ?? null;
    if (places === null || prevTerm === null) {
      found.set(shard, null);
    } else {
      searches.set(shard, { places, prevTerm, last, entries: [], next: first });
    }
  }
  let foundBytes = 0;
  let readBytes = 0;
  const reads = new Map<number, Promise<readonly FoundChanges[]>>();
  while (searches.size > 0 && foundBytes < bytesMax && readBytes < readRatio * bytesMax) {
    const number = Math.min(...[...searches.values()].map(segmentOf));
    const segment = index.segment(number);
    if (segment !== null) {
      // On a busy node, each step of a read waits for the event loop. So reads overlap.
      for (const [at, each] of ahead(index, searches, bytesMax - foundBytes)) {
        reads.set(at, reads.get(at) ?? listOf(readSegment(each)));
      }
      for (const changes of (await reads.get(number)) ?? []) {
        foundBytes += collect(searches, changes);
      }
      reads.delete(number);
      readBytes += segment.bytes;
    }
    for (const [shard, search] of searches) {
      const { prevTerm, entries } = search;
      // An entry that was not in its segment is lost.
      const isOver = search.next > search.last || segmentOf(search) <= number;
      if (isOver) {
        searches.delete(shard);
      }
      if (isOver || entries.length > 0) {
        found.set(shard, entries.length > 0 ? { prevTerm, entries } : null);
      }
    }
  }
  await Promise.all(reads.values());
  return found;
}

async function listOf(turns: AsyncIterable<FoundChanges>): Promise<readonly FoundChanges[]> {
  const list: FoundChanges[] = [];
  for await (const changes of turns) {
    list.push(changes);
  }
  return list;
}

/** Returns the next segments that the searches need, until they have this size together. */
function ahead(
  index: TurnIndex,
  searches: ReadonlyMap<ShardId, Search>,
  bytes: number,
): ReadonlyMap<number, TurnSegment> {
  const numbers = [...searches.values()].flatMap((it) => it.places.segmentsFrom(it.next, aheadMax));
  const segments = new Map<number, TurnSegment>();
  let left = bytes;
  for (const number of new Set(numbers.sort((a, b) => a - b))) {
    const segment = index.segment(number);
    if (segment !== null && left > 0 && segments.size < aheadMax) {
      segments.set(number, segment);
      left -= segment.bytes;
    }
  }
  return segments;
}

/** Returns the number of the segment with the next entry, or -1 if there is none. */
function segmentOf({ places, next }: Search): number {
  return places.segmentOf(next) ?? -1;
}

/** Takes the entries of a turn that the searches wait for. Returns their size. */
function collect(searches: ReadonlyMap<ShardId, Search>, changes: FoundChanges): number {
  let bytes = 0;
  for (const [shard, change] of changes) {
    const search = searches.get(shard);
    if (search === undefined || change === null || change === "damaged") {
      continue;
    }
    for (const entry of change.appended) {
      const isNext = entry.index === search.next && entry.index <= search.last;
      if (isNext && entry.term === search.places.termAt(entry.index)) {
        search.entries.push(entry);
        search.next += 1;
        bytes += entry.payload.length + entryBytes;
      }
    }
  }
  return bytes;
}

/** Estimated memory of an entry without its payload. */
const entryBytes = 160;
