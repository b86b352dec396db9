import { Buffer } from "node:buffer";
import { LogIndex } from "../../../cluster/types.ts";
import type { ChangeEvent } from "../../commands/commands.ts";
import { eventBytesMin, readEvent, writeEvent } from "../../commands/record-codec.ts";
import type { StoredTail } from "../../disk/database.ts";
import { ByteReader, ByteWriter, readList, writeList } from "../../codec/wire-codec.ts";

/** The changes that one log entry made, in order. */
export interface EntryChanges {
  readonly index: LogIndex;
  readonly events: readonly ChangeEvent[];
}

/**
 * Maximum size of a block of log entries. In a short history, a block has only an eighth of the
 * size of the history. An entry that is larger than a block gets a block of its own.
 */
const blockBytesMax = 64 * 1024;
const blockBytesMin = 1024;
const blocksPerHistory = 8;
/** Maximum size of the newest changes that are also kept as objects. */
const freshBytesMax = 32 * 1024;
/** Maximum size of the log entries that these objects refer to, relative to their own size. */
const entryBytesPerFreshByte = 32;
/** Readers share a decoded entry, and therefore its JSON, if it has a change of this size. */
const sharedBytesMin = 4 * 1024;
/** Fraction of the maximum size that may be added before the limit is read again. */
const askShare = 1 / 64;
const askBytesMax = 4 * 1024;

/** Size from which the changes of an entry are kept as they are, because a copy would cost more. */
const wholeBytesMin = 8 * 1024;
/** Maximum ratio of the buffers that such changes refer to, to their own size. */
const keptPerWholeByte = 1.125;
/** Number of entries for which one read of a previous value predicts further reads. */
const wantedEntries = 1000;

/** The previous values of the changes of an entry that are still on the disk, by ordinal. */
type UnreadValues = readonly (StoredTail | undefined)[];

/** A buffer with consecutive log entries, each encoded as length, index and changes. */
interface Block {
  readonly bytes: Buffer;
  /** Offset of the first entry that has not been removed. */
  start: number;
  /** Offset for the next new entry. */
  end: number;
  lastIndex: number;
  /** No change in this block or before it has a higher revision. */
  revision: number;
  /** Large entries that a reader has decoded, by index. Other readers get the same objects. */
  decoded: Map<number, WeakRef<EntryChanges>> | null;
  /** The only entry of a block without a buffer, and its size. Null in other blocks. */
  readonly whole: { readonly changes: EntryChanges; readonly bytes: number } | null;
}

/**
 * The last changes of one shard on this replica, in memory. A watcher that reconnects reads here
 * which changes it has missed. Positions are indexes of log entries. Changes before the start of
 * this process, or before an installed snapshot, are not available.
 *
 * Changes are kept as encoded bytes in large blocks, because tens of thousands of objects would
 * slow down the garbage collector. While the node has watches, the newest changes are also kept as
 * objects: every active watcher reads them, so they should not be decoded for each watcher.
 *
 * A large previous value stays on the disk until a reader asks for it. The history holds it, and
 * counts its size, because the collector of payloads may move it to memory.
 */
export class ChangeHistory {
  readonly #bytesMax: () => number;
  readonly #isWatched: () => boolean;
  /** The last result of `#bytesMax`. */
  #lastBytesMax = 0;
  /** Size of the further changes for which that result remains valid. */
  #validBytes = 0;
  #blocks: Block[] = [];
  /** Buffer of the last removed block, which the next block reuses. */
  #spare: Buffer | null = null;
  #fresh: { readonly changes: EntryChanges; readonly bytes: number }[] = [];
  /**
   * The newest entry if it is larger than the whole history. It is then the only one, and it is not
   * encoded, because the next entry removes it. Otherwise null.
   */
  #oversized: EntryChanges | null = null;
  readonly #unread = new Map<LogIndex, UnreadValues>();
  #wantedEntries = 0;
  #freshBytes = 0;
  #entries = 0;
  #bytes = 0;
  /** Changes up to and including this index are not available. */
  #goneIndex: LogIndex;
  /** No change so far has a higher revision. */
  #revision: number;
  /** All changes with a higher revision are available. */
  #goneRevision: number;

  /**
   * Creates an empty history.
   *
   * @param bytesMax returns the maximum size of the encoded changes. Called periodically,
   *   because the shards of a node share this memory
   * @param index applied index at which the history begins
   * @param isWatched returns whether the node has watches
   * @param revision revision of the shard at `index`
   */
  constructor(
    bytesMax: () => number,
    index: LogIndex,
    isWatched = (): boolean => true,
    revision = 0,
  ) {
    this.#isWatched = isWatched;
    this.#bytesMax = bytesMax;
    this.#goneIndex = index;
    this.#revision = this.#goneRevision = revision;
  }

  /** Index after which all changes are available. */
  get goneIndex(): LogIndex {
    return this.#goneIndex;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Whether somebody has recently read previous values from the disk. */
  get isPreviousWanted(): boolean {
    return this.#wantedEntries > 0;
  }

  /**
   * Adds the changes of a log entry, and removes the oldest changes if the history has become too
   * large. The newest entry is always kept, so that watchers that are up to date miss nothing.
   */
  add(index: LogIndex, events: readonly ChangeEvent[]): void {
    const changes = { index, events };
    const contentBytes = bytesOf(events);
    const bytesMax = this.#bytesMaxFor(contentBytes);
    if (this.#oversized !== null) {
      this.reset(this.#oversized.index);
    }
    if (contentBytes > bytesMax) {
      this.reset(LogIndex(this.#blocks.at(-1)?.lastIndex ?? this.#goneIndex));
      this.#oversized = changes;
    }
    for (const { revision } of events) {
      this.#revision = Math.max(this.#revision, revision);
    }
    const unreadBytes = this.#hold(changes);
    if (this.#oversized !== null) {
      return;
    }
    const bytes = this.#keepWhole(changes, contentBytes) ?? this.#write(changes) + unreadBytes;
    this.#entries += 1;
    this.#bytes += bytes;
    this.#keepFresh(changes, bytes);
    while (this.#bytes > bytesMax && this.#entries > 1) {
      this.#dropFirst();
    }
  }

  /** Holds the unread values of an entry, and returns their size. */
  #hold({ index, events }: EntryChanges): number {
    if (events.every(({ unread }) => unread === undefined)) {
      return 0;
    }
    const values = events.map(({ unread }) => unread);
    values.forEach((value) => value?.hold());
    this.#unread.set(index, values);
    this.#wantedEntries = Math.max(0, this.#wantedEntries - 1);
    return bytesOfUnread(values);
  }

  /** Releases the unread values of an entry, and returns their size. */
  #release(index: LogIndex): number {
    const values = this.#unread.size === 0 ? undefined : this.#unread.get(index);
    if (values === undefined) {
      return 0;
    }
    values.forEach((value) => value?.release());
    this.#unread.delete(index);
    return bytesOfUnread(values);
  }

  /**
   * Returns a change of the entry at `index` with its previous value. Returns null if the disk has
   * lost that value. The history then begins after this entry, so readers turn to other replicas.
   */
  withPrevious(index: LogIndex, event: ChangeEvent): ChangeEvent | null {
    if (event.unread === undefined) {
      return event;
    }
    this.#wantedEntries = wantedEntries;
    const whole = wholeEvents.get(event) ?? withPrevious(event);
    if (whole !== null) {
      wholeEvents.set(event, whole);
    } else if (this.#oversized?.index === index) {
      this.reset(index);
    }
    while (whole === null && this.#goneIndex < index && this.#entries > 0) {
      this.#dropFirst();
    }
    return whole;
  }

  /** Returns the maximum size. Asks for it only periodically, because that involves all shards. */
  #bytesMaxFor(addedBytes: number): number {
    this.#validBytes -= addedBytes + eventBytesMin;
    if (this.#validBytes < 0) {
      this.#lastBytesMax = this.#bytesMax();
      this.#validBytes = Math.min(askBytesMax, askShare * this.#lastBytesMax);
    }
    return this.#lastBytesMax;
  }

  #keepFresh(changes: EntryChanges, bytes: number): void {
    if (!this.#isWatched()) {
      this.#fresh.length = 0;
      this.#freshBytes = 0;
      return;
    }
    const { events } = changes;
    // Keys and values are parts of their log entry, which can be much larger than its changes.
    const entryBytes = events.reduce((most, { key }) => Math.max(most, key.buffer.byteLength), 0);
    const freshBytes = Math.max(bytes, Math.floor(entryBytes / entryBytesPerFreshByte));
    this.#fresh.push({ changes, bytes: freshBytes });
    this.#freshBytes += freshBytes;
    while (this.#freshBytes > freshBytesMax && this.#fresh.length > 1) {
      this.#freshBytes -= this.#fresh.shift()?.bytes ?? 0;
    }
  }

  /**
   * Returns the changes of all log entries after `index`, in order. Returns null if some of them
   * are no longer available. Finish the iteration before the next entry is added.
   */
  since(index: LogIndex): Iterable<EntryChanges> | null {
    return index < this.#goneIndex ? null : this.#read(index);
  }

  /** Like `since`, for the changes above a revision. The result may also have earlier ones. */
  above(revision: number): Iterable<EntryChanges> | null {
    const before = this.#blocks.findLast((block) => block.revision <= revision);
    return revision < this.#goneRevision ? null : this.#read(LogIndex(before?.lastIndex ?? 0));
  }

  /**
   * Empties the history. It begins again after `index`, for example because a snapshot with this
   * index has replaced the state.
   */
  reset(index: LogIndex, revision = this.#revision): void {
    this.#revision = this.#goneRevision = revision;
    this.#unread.forEach((_, each) => this.#release(each));
    this.#oversized = null;
    this.#blocks = [];
    this.#fresh = [];
    this.#freshBytes = 0;
    this.#entries = 0;
    this.#bytes = 0;
    this.#goneIndex = index;
  }

  *#read(index: LogIndex): Generator<EntryChanges> {
    if (this.#oversized !== null && this.#oversized.index > index) {
      yield this.#oversized;
    }
    const freshFrom = this.#fresh[0]?.changes.index ?? Infinity;
    if (index < freshFrom - 1) {
      // Most readers are nearly up to date, so search from the end.
      const passed = this.#blocks.findLastIndex(({ lastIndex }) => lastIndex <= index);
      for (const block of this.#blocks.slice(passed + 1)) {
        yield* readBlock(block, index, freshFrom, this.#unread);
      }
    }
    const known = this.#fresh.findLastIndex(({ changes }) => changes.index <= index);
    for (const { changes } of this.#fresh.slice(known + 1)) {
      yield changes;
    }
  }

  /** Keeps large changes without a copy, and returns their size. Returns null for other changes. */
  #keepWhole(changes: EntryChanges, contentBytes: number): number | null {
    if (contentBytes < wholeBytesMin) {
      return null;
    }
    const bytes = Math.max(contentBytes, keptBytesOf(changes.events));
    if (bytes > keptPerWholeByte * contentBytes) {
      return null;
    }
    const whole = { changes, bytes };
    const last = { lastIndex: changes.index, revision: this.#revision };
    this.#blocks.push({ bytes: noBytes, start: 0, end: 0, ...last, decoded: null, whole });
    return bytes;
  }

  #write(changes: EntryChanges): number {
    body.clear();
    body.varuint(changes.index);
    writeList(body, changes.events, writeEvent);
    head.clear();
    head.varuint(body.length);
    const length = head.length + body.length;
    const block = this.#blockFor(length);
    block.bytes.set(head.view(), block.end);
    block.bytes.set(body.view(), block.end + head.length);
    block.end += length;
    block.lastIndex = changes.index;
    block.revision = this.#revision;
    return length;
  }

  #blockFor(length: number): Block {
    const last = this.#blocks.at(-1);
    if (last !== undefined && last.end + length <= last.bytes.length) {
      return last;
    }
    const part = Math.floor(this.#bytes / blocksPerHistory);
    const size = Math.max(length, Math.min(blockBytesMax, Math.max(blockBytesMin, part)));
    const bytes = this.#spare?.length === size ? this.#spare : Buffer.allocUnsafeSlow(size);
    this.#spare = null;
    const block = {
      bytes,
      start: 0,
      end: 0,
      lastIndex: 0,
      revision: 0,
      decoded: null,
      whole: null,
    };
    this.#blocks.push(block);
    return block;
  }

  #dropFirst(): void {
    const [block] = this.#blocks;
    if (block === undefined) {
      return;
    }
    const { index, length } = firstOf(block);
    const unreadBytes = this.#release(index);
    this.#entries -= 1;
    this.#bytes -= length + (block.whole === null ? unreadBytes : 0);
    this.#goneIndex = index;
    this.#goneRevision = block.revision;
    block.start += length;
    if (block.start >= block.end) {
      this.#blocks.shift();
      this.#spare = isReused(block) ? block.bytes : null;
    }
    const [fresh] = this.#fresh;
    if (fresh?.changes.index === index) {
      this.#fresh.shift();
      this.#freshBytes -= fresh.bytes;
    }
  }
}

/** Readers share a change with its previous value, and therefore its JSON. */
const wholeEvents = new WeakMap<ChangeEvent, ChangeEvent>();

/** Returns a change with its previous value, or null if the disk has lost that. */
export function withPrevious({ unread, ...event }: ChangeEvent): ChangeEvent | null {
  if (unread === undefined || event.previous === null) {
    return event;
  }
  const value = unread.read();
  return value && { ...event, previous: { ...event.previous, value } };
}

function bytesOfUnread(values: UnreadValues): number {
  return values.reduce((sum, value) => sum + (value?.length ?? 0), 0);
}

/** Returns the size of the keys and values in these changes. */
function bytesOf(events: readonly ChangeEvent[]): number {
  let bytes = 0;
  for (const { key, record, previous, unread } of events) {
    bytes += key.length + (record?.value.length ?? 0) + ((unread ?? previous?.value)?.length ?? 0);
  }
  return bytes;
}

/** Estimated memory of a change as objects, without its bytes. */
const eventObjectBytes = 600;

/** Returns the memory that these changes keep alive. Their keys and values are views of buffers. */
function keptBytesOf(events: readonly ChangeEvent[]): number {
  const views = events.flatMap(({ key, record, previous }) => [
    key,
    record?.value,
    previous?.value,
  ]);
  let bytes = events.length * eventObjectBytes + bytesOfUnread(events.map(({ unread }) => unread));
  new Set(views.map((view) => view?.buffer)).forEach((each) => (bytes += each?.byteLength ?? 0));
  return bytes;
}

/** Returns the index and the size of the first entry of a block. */
function firstOf({ bytes, start, end, whole }: Block): { index: LogIndex; length: number } {
  if (whole !== null) {
    return { index: whole.changes.index, length: whole.bytes };
  }
  const reader = new ByteReader(bytes.subarray(start, end));
  const length = reader.varuint() + (end - start - reader.remaining);
  return { index: LogIndex(reader.varuint()), length };
}

const noBytes = Buffer.alloc(0);

/** Shared buffers for encoding an entry. */
const head = new ByteWriter();
const body = new ByteWriter();

/** Returns whether the buffer of a block may be overwritten after the block was removed. */
function isReused({ bytes }: Block): boolean {
  return bytes.length <= blockBytesMax;
}

/** Returns the log entries of a block with `after < index < before`. */
function* readBlock(
  block: Block,
  after: number,
  before: number,
  unread: ReadonlyMap<LogIndex, UnreadValues>,
): Generator<EntryChanges> {
  if (block.whole !== null) {
    if (block.lastIndex > after && block.lastIndex < before) {
      yield block.whole.changes;
    }
    return;
  }
  const reader = new ByteReader(block.bytes.subarray(block.start, block.end));
  while (reader.remaining > 0) {
    const entry = new ByteReader(reader.bytes());
    const index = LogIndex(entry.varuint());
    if (index >= before) {
      return;
    }
    if (index > after) {
      yield (
        block.decoded?.get(index)?.deref() ?? decodeEntry(block, index, entry, unread.get(index))
      );
    }
  }
}

/** Decodes the changes of an entry. Copies their bytes if the block's memory will be reused. */
function decodeEntry(
  block: Block,
  index: LogIndex,
  entry: ByteReader,
  values?: UnreadValues,
): EntryChanges {
  const own = isReused(block) ? new ByteReader(Buffer.from(entry.raw(entry.remaining))) : entry;
  const read = readList(own, readEvent);
  const withUnread = (event: ChangeEvent, at: number): ChangeEvent => {
    const unread = values?.[at];
    return unread === undefined ? event : { ...event, unread };
  };
  const changes = { index, events: values === undefined ? read : read.map(withUnread) };
  if (changes.events.some((event) => bytesOf([event]) >= sharedBytesMin)) {
    (block.decoded ??= new Map()).set(index, new WeakRef(changes));
  }
  return changes;
}
