import { LogIndex } from "../../../cluster/types.ts";
import type { Ownership } from "../../../storage/arcs/ownership.ts";
import type { ChangeHistory } from "../../../storage/machine/keys/change-history.ts";
import type { ChangeEvent, LockParty } from "../../../storage/commands/commands.ts";
import type { StoredFeed, FeedEntry } from "../../../storage/feed/feed.ts";
import type { WatchFilter, WatchPosition } from "../../base/api/service.ts";
import { matches } from "./filter.ts";
import { indexNeeded, positionAt } from "./positions.ts";

/** A replica of a data shard from which changes can be read. */
export interface ChangeSource {
  readonly history: ChangeHistory;
  /** Has older changes while continuous backup is on, but not their previous values. */
  readonly feed: Pick<StoredFeed, "since" | "reaches">;
  /** Index of the last applied entry, as positions of watches count it. */
  readonly position: LogIndex;
  readonly ownership: Ownership;
  lockHolder(lock: Uint8Array): LockParty | null;
}

/** The keys of a watch, and whether it needs the previous value of each changed key. */
export interface WantedChanges {
  readonly filter: WatchFilter;
  readonly wantPrevious: boolean;
}

/** One change with its place in the log of the shard. A log entry may contain several changes. */
export interface LoggedChange {
  readonly index: number;
  /** Number of the change within its log entry, starting at 0. */
  readonly ordinal: number;
  /** Whether this is the last change of its log entry. */
  readonly isLast: boolean;
  readonly event: ChangeEvent;
}

/**
 * A part of the changes that match a watch, in the order of the log. `position` is the position
 * after the last change that was examined.
 */
export interface ChangeChunk {
  readonly changes: readonly LoggedChange[];
  readonly position: WatchPosition;
}

/** Returns the position directly after a change. It may lie within one log entry. */
export function positionAfter({ index, ordinal, isLast }: LoggedChange): WatchPosition {
  return isLast ? positionAt(index) : { index: index - 1, events: ordinal + 1 };
}

/** Returns the part of a chunk up to the end of the entry at `index`. */
export function chunkUpTo(chunk: ChangeChunk, index: number): ChangeChunk {
  return indexNeeded(chunk.position) <= index
    ? chunk
    : { changes: chunk.changes.filter((each) => each.index <= index), position: positionAt(index) };
}

/** Number of changes after which a read stops at the end of a log entry, even if none matches. */
const examinedMax = 2048;
/** Reading so many bytes of the feed counts like examining a change. */
const storedBytesPerChange = 256;

/** Returns whether a source has every change after a position, or will receive it. */
export function knows(
  source: ChangeSource,
  { index }: WatchPosition,
  wanted: WantedChanges,
): boolean {
  return source.history.goneIndex <= index || (!wanted.wantPrevious && source.feed.reaches(index));
}

/**
 * Returns the changes after a position that match a watch. It stops when it has found `bytesMax`
 * bytes, or has examined `examinedMax` changes. Returns null if the source no longer has all
 * changes after this position. The source must have applied the entry of the position.
 */
export function readChanges(
  source: ChangeSource,
  after: WatchPosition,
  wanted: WantedChanges,
  bytesMax: number,
): ChangeChunk | null {
  const from = LogIndex(after.index);
  const entries: Iterable<Omit<FeedEntry, "bytes"> & Partial<FeedEntry>> | null =
    source.history.since(from) ?? (wanted.wantPrevious ? null : source.feed.since(from));
  if (entries === null) {
    return null;
  }
  const changes: LoggedChange[] = [];
  let bytes = 0;
  let examined = 0;
  for (const { index, events, bytes: storedBytes = 0 } of entries) {
    const first = index === after.index + 1 ? after.events : 0;
    for (let ordinal = first; ordinal < events.length; ordinal++) {
      const event = events[ordinal];
      if (event === undefined || !matches(wanted.filter, event.key)) {
        continue;
      }
      const whole = wanted.wantPrevious
        ? source.history.withPrevious(index, event)
        : withoutPrevious(event);
      if (whole === null) {
        return null;
      }
      const told = detached(whole);
      const change = { index, ordinal, isLast: ordinal === events.length - 1, event: told };
      changes.push(change);
      bytes += eventBytes(told);
      if (bytes >= bytesMax) {
        return { changes, position: positionAfter(change) };
      }
    }
    examined += events.length + storedBytes / storedBytesPerChange;
    if (examined >= examinedMax) {
      return { changes, position: positionAt(index) };
    }
  }
  return { changes, position: positionAt(source.position) };
}

/** Size up to which the changes that one watch holds do not count toward memory limits. */
export const uncountedBytesMax = 8 * 1024;

/** Returns the estimated memory of a chunk in bytes. */
export function chunkBytes({ changes }: ChangeChunk): number {
  return changes.reduce((sum, { event }) => sum + eventBytes(event), 0);
}

/** Estimated memory of an event in addition to its key and values. */
const eventOverhead = 200;

/** Returns the estimated memory of an event in bytes. */
export function eventBytes({ key, record, previous }: ChangeEvent): number {
  return eventOverhead + key.length + (record?.value.length ?? 0) + (previous?.value.length ?? 0);
}

const bare = new WeakMap<ChangeEvent, ChangeEvent>();

/**
 * Returns the event without the previous value. It returns the same object for each call with the
 * same event, so the event is encoded only once for many watchers.
 */
function withoutPrevious(event: ChangeEvent): ChangeEvent {
  if (event.previous === null) {
    return event;
  }
  const known = bare.get(event);
  if (known !== undefined) {
    return known;
  }
  const { unread: _, ...rest } = event;
  const made = { ...rest, previous: null };
  bare.set(event, made);
  return made;
}

/** Maximum number of unrelated bytes that a small event may keep alive. */
const unrelatedBytesMax = 64 * 1024;
const copies = new WeakMap<ChangeEvent, ChangeEvent>();

/**
 * Returns a copy of a small event whose key or values are parts of a large log entry. A watch
 * would otherwise keep the whole entry alive. Each call with the same event returns the same copy.
 */
function detached(event: ChangeEvent): ChangeEvent {
  const { key, record, previous } = event;
  const keptBytes = Math.max(
    key.buffer.byteLength,
    record?.value.buffer.byteLength ?? 0,
    previous?.value.buffer.byteLength ?? 0,
  );
  if (keptBytes <= unrelatedBytesMax || eventBytes(event) > unrelatedBytesMax) {
    return event;
  }
  const copy = copies.get(event) ?? {
    ...event,
    key: Buffer.from(key),
    record: record && { ...record, value: Buffer.from(record.value) },
    previous: previous && { ...previous, value: Buffer.from(previous.value) },
  };
  copies.set(event, copy);
  return copy;
}
