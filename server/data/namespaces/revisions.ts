import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { firstFrom } from "../../../storage/namespace/key-tree.ts";
import type { AnswerTo, SkippedRevisions } from "../../../storage/namespace/messages.ts";
import {
  bytesOfVersion,
  type NamespaceRange,
  type NamespaceEvent,
  type HistoryPosition,
} from "../../../storage/namespace/requests.ts";
import { isBefore } from "../../../storage/namespace/rows.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { ownContext } from "../../base/api/service.ts";
import type { Call } from "../keyspace/call.ts";
import type { NamespaceShard } from "./namespace-shard.ts";
import type { HasKeyRange } from "./range-index.ts";

/** The events that a read returns. */
export interface WantedEvents extends NamespaceRange {
  readonly wantPrevious: boolean;
}

/** The place from which a read takes events. */
export interface EventSource {
  readonly shard: Pick<NamespaceShard, "ask" | "pause">;
  readonly clock: () => number;
}

/** A part of one revision. */
export interface RevisionPart {
  readonly from: HistoryPosition;
  /** The position after its last change. */
  readonly to: HistoryPosition;
}

type Page = AnswerTo<"events">;

/** Time that one page may take. */
const pageTimeoutMs = 5000;
/** Size from which a revision is large, and is never in memory as a whole. */
const revisionBytesMax = 4 * 1024 * 1024;
/** Memory that is reserved before a page is read. Only large values make a page larger. */
const pageBytes = 1024 * 1024;
/** Number of pages that one read may gather, so that each watch gets their events together. */
const gatheredPagesMax = 16;

/** The events of some whole revisions, which many watches share. */
export class RevisionEvents {
  /** The revision of the replica. */
  readonly revision: number;
  readonly compacted: number;
  /** The first revision that can be read. If the read began below it, there are no events. */
  readonly oldest: number;
  /** The first revision that follows. */
  readonly next: number;
  /** The skips that the read has passed. */
  readonly skips: readonly SkippedRevisions[];
  readonly bytes: number;
  readonly sortedKeys: readonly string[];
  readonly #events: readonly NamespaceEvent[];
  /** The place in `#events` of each of the sorted keys. */
  readonly #places: Uint32Array;

  constructor(
    last: Page,
    events: readonly NamespaceEvent[],
    next: number,
    skips: readonly SkippedRevisions[] = [],
  ) {
    const whole = events.filter(({ current }) => current.modRevision < next);
    const sorted = whole
      .map(({ current }, at) => ({ key: latin1Of(current.key), at }))
      .sort((a, b) => (a.key < b.key ? -1 : Number(a.key > b.key)));
    this.revision = last.revision;
    this.compacted = last.compacted;
    this.oldest = last.oldest;
    this.next = next;
    this.skips = skips;
    this.bytes = bytesOfEvents(events);
    this.sortedKeys = sorted.map(({ key }) => key);
    this.#events = whole;
    this.#places = new Uint32Array(sorted.map(({ at }) => at));
  }

  /** Returns the events of a range, in the order of the history. */
  within({ bounds: [start, end] }: HasKeyRange): readonly NamespaceEvent[] {
    const first = firstFrom(this.sortedKeys, start);
    const places = this.#places.slice(first, firstFrom(this.sortedKeys, end, first));
    if (places.length === this.#events.length) {
      return this.#events;
    }
    return [...places.sort()].map((at) => this.#events[at]).filter((it) => it !== undefined);
  }
}

/** Returns the size of the keys and values of events. */
export function bytesOfEvents(events: readonly NamespaceEvent[]): number {
  return events.reduce((sum, { current, previous }) => {
    return sum + bytesOfVersion(current) + (previous === null ? 0 : bytesOfVersion(previous));
  }, 0);
}

/** Reads a page. With `waitMs`, a replica that still lacks `from` after that time has no events. */
export function readPage(
  { shard, clock }: EventSource,
  { start, end, wantPrevious }: WantedEvents,
  from: HistoryPosition,
  waitMs = 0,
): Promise<Page> {
  const query = { type: "events", start, end, from, wantPrevious } as const;
  const context = ownContext(clock() + pageTimeoutMs);
  return shard.ask(query, { revisionMin: from.revision, waitMs }, context);
}

/**
 * Reads some revisions from `first` on and below `until`, and waits up to `waitMs` for the first.
 * Resolves to null if that one is large.
 */
export async function readRevisions(
  source: EventSource,
  wanted: WantedEvents,
  [first, until]: readonly [first: number, until: number],
  waitMs: number,
): Promise<RevisionEvents | null> {
  const events: NamespaceEvent[] = [];
  const skips: SkippedRevisions[] = [];
  let from = { revision: first, sub: 0 };
  let gathered: Page | null = null;
  let bytes = 0;
  for (let pages = 1; bytes < revisionBytesMax; pages++) {
    const page = await readPage(source, wanted, from, pages === 1 ? waitMs : 0);
    // Neither a sweep nor a replica that trails takes away the revisions that are complete.
    if (gathered !== null && (page.oldest > first || page.revision < gathered.revision)) {
      return new RevisionEvents(gathered, events, from.revision, skips);
    }
    from = page.next;
    events.push(...page.events);
    skips.push(...(page.skips ?? []));
    bytes += bytesOfEvents(page.events);
    const hasMore = from.revision <= Math.min(page.revision, until - 1);
    const gathers = hasMore && pages < gatheredPagesMax && bytes < pageBytes;
    if (page.oldest > first || (!gathers && (from.sub === 0 || from.revision > first))) {
      // Only a watcher that has seen lost revisions can have a position inside a skipped range.
      const around = skips.find((skip) => skip.first < until && until < skip.end);
      return new RevisionEvents(page, events, Math.min(from.revision, around?.end ?? until), skips);
    }
    gathered = from.revision > first ? page : null;
    await source.shard.pause();
  }
  return null;
}

/** Yields the events of a part of a revision, page by page, within the memory of a client. */
export async function* readSpan(
  source: EventSource,
  wanted: WantedEvents,
  { from, to }: RevisionPart,
  call: Call,
): AsyncIterable<readonly NamespaceEvent[]> {
  const { revision } = from;
  const memory = call.part();
  try {
    for (; isBefore(from, to) && from.revision === revision; memory.release()) {
      await (call.nextSlice() ?? source.shard.pause());
      await memory.wait(pageBytes, Infinity);
      const { events, oldest, next } = await readPage(source, wanted, from);
      if (oldest > revision || !call.isOpen) {
        throw new ServiceError("overloaded", "a large revision was not sent in time");
      }
      await memory.wait(Math.max(0, bytesOfEvents(events) - pageBytes));
      yield events.filter(({ current }) => current.modRevision === revision);
      from = next;
    }
  } finally {
    memory.release();
  }
}
