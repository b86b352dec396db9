import { type Entry, type EntryType, LogIndex, ShardId, Term } from "../../cluster/types.ts";
import { crc32c } from "../disk/checksum.ts";
import type { RecordPart } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { readU32 } from "../disk/keys.ts";
import { readShardHead, type ShardHead, writeShardHead } from "./shard-head.ts";
import {
  ByteWriter,
  CodecError,
  decodeWith,
  readList,
  writeList,
  type ByteReader,
} from "../codec/wire-codec.ts";

/** The changes of one turn to one replica's log. */
export interface LogChange {
  /** The head of the replica after this turn (shard-head.ts). */
  readonly head: ShardHead;
  /**
   * Whether this is a new log, because a snapshot has replaced the old one or because the replica
   * is new. Entries of earlier turns then no longer belong to the log.
   */
  readonly isReset: boolean;
  /** New entries. They replace the log from the index of the first new entry on. */
  readonly appended: readonly Entry[];
  /** Entries of earlier turns that are written again, so that the earlier turns can be deleted. */
  readonly repeated: readonly Entry[];
}

/** The changes of one turn to all logs of a node. The value for a removed replica is null. */
export type TurnChanges = ReadonlyMap<ShardId, LogChange | null>;

/** The changes of one turn as read from disk. An unreadable change is `damaged`. */
export type FoundChanges = ReadonlyMap<ShardId, LogChange | null | "damaged">;

/*
 * record   := change* note? contents
 * change   := tag u8, head, appended entries, repeated entries
 *             (only tag 0 if the replica was removed)
 * entries  := index n of the first entry (0: none), count n, (type u8, term n, payload)*
 * contents := (shard u32, length u32, crc32c u32)* version u8, count u32, seal u32
 *
 * Numbers with n are LEB128. The contents have the position of each change. They are at the end of
 * the record, because the lengths of the changes are known only after the changes are written. The
 * seal covers the record's key and the contents. Each change has its own checksum, so damage to one
 * change affects only one replica. The contents list the note (state-note.ts) as `noteShard`.
 */
const version = 1;
const noteShard = 0xffff_ffff;
const itemBytes = 12;
const trailerBytes = 9;
const tag = { removed: 0, changed: 1, reset: 2 } as const;

const typeCodes: Readonly<Record<EntryType, number>> = { command: 1, noop: 2, config: 3 };
const entryTypes: readonly EntryType[] = ["command", "noop", "config"];

/** Encodes all records. It can be reused at once, because the database copies its input. */
const writer = new ByteWriter();

/** Collects the payloads of at least `bytesMin` bytes, with their positions in a record. */
export interface LargePayloads {
  readonly bytesMin: number;
  readonly parts: RecordPart[];
}

const noPayloads: LargePayloads = { bytesMin: Infinity, parts: [] };

/** Encodes a turn's record, to be stored under `key`. The result is valid until the next call. */
export function encodeJournalRecord(
  key: Uint8Array,
  changes: TurnChanges,
  note: Uint8Array | null = null,
  large = noPayloads,
): Buffer {
  writer.clear();
  const items: number[] = [];
  let start = 0;
  for (const [shard, change] of changes) {
    writeChange(change, large);
    const end = writer.length;
    items.push(shard, end - start, crc32c(writer.view(), 0, start, end));
    start = end;
  }
  if (note !== null) {
    writer.raw(note);
    items.push(noteShard, note.length, crc32c(note));
    start = writer.length;
  }
  for (const field of items) {
    writer.u32(field);
  }
  writer.u8(version);
  writer.u32(items.length / 3);
  writer.u32(crc32c(writer.view(), crc32c(key), start));
  return writer.view();
}

/**
 * Decodes the record of a turn. Payloads are views of `value`. Returns null if the list of contents
 * is damaged, because then no change can be read. Throws StoreFailure `other_format` if another
 * version of Flotilla wrote the record.
 */
export function decodeJournalRecord(key: Uint8Array, value: Uint8Array): FoundChanges | null {
  const items = readContents(key, value);
  if (items === null) {
    return null;
  }
  const found = new Map<ShardId, LogChange | null | "damaged">();
  let start = 0;
  for (const { shard, length, checksum } of items) {
    const bytes = value.subarray(start, start + length);
    if (shard !== noteShard) {
      found.set(ShardId(shard), crc32c(bytes) === checksum ? readChange(bytes) : "damaged");
    }
    start += length;
  }
  return found;
}

/** Returns the encoded note of a turn. Turns that formats 2 and 3 have written have none. */
export function stateNoteOf(key: Uint8Array, value: Uint8Array): Uint8Array | "none" | "damaged" {
  const items = readContents(key, value);
  const last = items?.at(-1);
  if (items === null || last?.shard !== noteShard) {
    return items === null ? "damaged" : "none";
  }
  const end = value.length - trailerBytes - items.length * itemBytes;
  const note = value.subarray(end - last.length, end);
  return crc32c(note) === last.checksum ? note : "damaged";
}

interface Item {
  readonly shard: number;
  readonly length: number;
  readonly checksum: number;
}

function readContents(key: Uint8Array, value: Uint8Array): readonly Item[] | null {
  const end = value.length - trailerBytes;
  if (end < 0) {
    return null;
  }
  const count = readU32(value, end + 1);
  const start = end - count * itemBytes;
  const sealAt = value.length - 4;
  if (start < 0 || readU32(value, sealAt) !== crc32c(value, crc32c(key), start, sealAt)) {
    return null;
  }
  if (value[end] !== version) {
    throw new StoreFailure(
      "other_format",
      `a turn was written in format ${value[end]}, this version of Flotilla reads ${version}: start the version that wrote it`,
    );
  }
  const items: Item[] = [];
  let total = 0;
  for (let at = start; at < end; at += itemBytes) {
    const length = readU32(value, at + 4);
    items.push({ shard: readU32(value, at), length, checksum: readU32(value, at + 8) });
    total += length;
  }
  return total === start ? items : null;
}

function writeChange(change: LogChange | null, large: LargePayloads): void {
  if (change === null) {
    writer.u8(tag.removed);
    return;
  }
  writer.u8(change.isReset ? tag.reset : tag.changed);
  writeShardHead(writer, change.head);
  writeEntries(change.appended, large);
  writeEntries(change.repeated, large);
}

function writeEntries(entries: readonly Entry[], large: LargePayloads): void {
  const [first] = entries;
  writer.varuint(first?.index ?? 0);
  writeList(writer, entries, (to, { type, term, payload }) => {
    to.u8(typeCodes[type]);
    to.varuint(term);
    to.bytes(payload);
    if (payload.length >= large.bytesMin) {
      large.parts.push({ at: to.length - payload.length, bytes: payload });
    }
  });
}

/** Decodes a change whose checksum is correct. */
function readChange(bytes: Uint8Array): LogChange | null | "damaged" {
  try {
    return decodeWith(readLogChange, bytes);
  } catch (error) {
    if (error instanceof CodecError) {
      return "damaged";
    }
    throw error;
  }
}

function readLogChange(reader: ByteReader): LogChange | null {
  const found = reader.u8();
  if (found === tag.removed) {
    return null;
  }
  if (found !== tag.changed && found !== tag.reset) {
    throw new CodecError("malformed", `unknown tag ${found}`);
  }
  return {
    isReset: found === tag.reset,
    head: readShardHead(reader),
    appended: readEntries(reader),
    repeated: readEntries(reader),
  };
}

function readEntries(reader: ByteReader): readonly Entry[] {
  let index = reader.varuint();
  return readList(reader, (from): Entry => {
    const type = entryTypes[from.u8() - 1];
    if (type === undefined || index > Number.MAX_SAFE_INTEGER) {
      throw new CodecError("malformed", "an entry of an unknown type, or beyond all indexes");
    }
    const entry = {
      index: LogIndex(index),
      type,
      term: Term(from.varuint()),
      payload: from.bytes(),
    };
    index += 1;
    return entry;
  });
}
