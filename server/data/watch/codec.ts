import { ShardId } from "../../../cluster/types.ts";
import { readEvent, writeEvent } from "../../../storage/commands/record-codec.ts";
import { Field, optional } from "../../../storage/codec/fields.ts";
import {
  type ByteReader,
  type ByteWriter,
  CodecError,
  decodeWith,
  encodeWith,
  expectVersion,
  readList,
  writeList,
} from "../../../storage/codec/wire-codec.ts";
import type { KeySelector, WatchFilter, WatchPosition } from "../../base/api/service.ts";
import type { ChangeChunk, LoggedChange, WantedChanges } from "./changes.ts";
import { nameOf } from "./filter.ts";
import type { ShardMoves, WatchedMove } from "./moves.ts";

/*
 * The binary format of polls, by which a node reads the changes of a shard from another node:
 *
 *    poll   := version u8, after? position, filter, wantPrevious bool, bytesMax, waitMs, [lastMove]
 *    answer := version u8, type u8, [position, changes, [moves]]
 *
 * `lastMove` and `moves` exist only after an arc move, so nodes of earlier releases never get them.
 *
 * The transport carries them in a `ForwardRequest` of kind "watch" and in its response.
 */
const version = 1;
const code = {
  filter: { key: 1, prefix: 2, any_of: 3 },
  answer: { changes: 1, gone: 2 },
} as const;

/** A request for changes of a shard, sent to a node with a replica of the shard. */
export interface WatchPoll extends WantedChanges {
  /**
   * The position after which the changes are wanted. If it is null, the answer contains the current
   * position of the shard and no changes.
   */
  readonly after: WatchPosition | null;
  readonly bytesMax: number;
  /** Maximum time in milliseconds for which the other node waits for a change before it answers. */
  readonly waitMs: number;
  /** The last of the shard's arc moves that the watch knows. Absent if it knows none. */
  readonly lastMove?: number;
}

/**
 * The answer to a poll. `gone` means that the node no longer has all changes after the position.
 */
export type WatchAnswer =
  | {
      readonly type: "changes";
      readonly chunk: ChangeChunk;
      /** The shard's arc moves. Absent if the watch knows them all. */
      readonly moves?: ShardMoves;
    }
  | { readonly type: "gone" };

/** Encodes a poll for `decodePoll`. */
export function encodePoll(poll: WatchPoll): Uint8Array {
  return encodeWith((writer) => {
    writer.u8(version);
    optionalPosition.write(writer, poll.after);
    writeFilter(writer, poll.filter);
    writer.bool(poll.wantPrevious);
    writer.varuint(poll.bytesMax);
    writer.varuint(poll.waitMs);
    if (poll.lastMove !== undefined) {
      writer.varuint(poll.lastMove);
    }
  }, undefined);
}

/** Decodes a poll. Throws a CodecError if the bytes are malformed. */
export function decodePoll(bytes: Uint8Array): WatchPoll {
  return decodeWith((reader) => {
    expectVersion(reader, version, "a watch poll");
    return {
      after: optionalPosition.read(reader),
      filter: readFilter(reader),
      wantPrevious: reader.bool(),
      bytesMax: reader.varuint(),
      waitMs: reader.varuint(),
      ...(reader.remaining > 0 && { lastMove: reader.varuint() }),
    };
  }, bytes);
}

/** Encodes an answer for `decodeAnswer`. */
export function encodeAnswer(answer: WatchAnswer): Uint8Array {
  return encodeWith((writer) => {
    writer.u8(version);
    writer.u8(code.answer[answer.type]);
    if (answer.type === "changes") {
      writePosition(writer, answer.chunk.position);
      writeList(writer, answer.chunk.changes, writeChange);
      if (answer.moves !== undefined) {
        writeList(writer, answer.moves, writeMove);
      }
    }
  }, undefined);
}

/** Decodes an answer. Throws a CodecError if the bytes are malformed. */
export function decodeAnswer(bytes: Uint8Array): WatchAnswer {
  return decodeWith((reader) => {
    expectVersion(reader, version, "an answer to a watch poll");
    const type = reader.u8();
    switch (type) {
      case code.answer.changes: {
        const position = readPosition(reader);
        const chunk = { position, changes: readList(reader, readChange) };
        const rest = reader.remaining > 0 && { moves: readList(reader, readMove) };
        return { type: "changes", chunk, ...rest };
      }
      case code.answer.gone:
        return { type: "gone" };
      default:
        throw new CodecError("malformed", `unknown answer ${type}`);
    }
  }, bytes);
}

const optionalPosition = optional(new Field(writePosition, readPosition));

function writePosition(writer: ByteWriter, { index, events }: WatchPosition): void {
  writer.varuint(index);
  writer.varuint(events);
}

function readPosition(reader: ByteReader): WatchPosition {
  return { index: reader.varuint(), events: reader.varuint() };
}

function writeFilter(writer: ByteWriter, filter: WatchFilter): void {
  writer.u8(code.filter[filter.type]);
  if (filter.type === "any_of") {
    writeList(writer, filter.selectors, writeFilter);
  } else {
    writer.bytes(nameOf(filter));
  }
}

function readFilter(reader: ByteReader): WatchFilter {
  const type = reader.u8();
  return type === code.filter.any_of
    ? { type: "any_of", selectors: readList(reader, readSelector) }
    : selectorOf(type, reader);
}

function readSelector(reader: ByteReader): KeySelector {
  return selectorOf(reader.u8(), reader);
}

function selectorOf(type: number, reader: ByteReader): KeySelector {
  switch (type) {
    case code.filter.key:
      return { type: "key", key: reader.bytes() };
    case code.filter.prefix:
      return { type: "prefix", prefix: reader.bytes() };
    default:
      throw new CodecError("malformed", `unknown filter ${type}`);
  }
}

function writeMove(writer: ByteWriter, move: WatchedMove): void {
  [move.id, move.from, move.to, move.released, move.index].forEach((n) => writer.varuint(n));
  [move.isWatched, move.ownedBefore, move.ownedAfter].forEach((flag) => writer.bool(flag));
}

function readMove(reader: ByteReader): WatchedMove {
  return {
    id: reader.varuint(),
    from: readShard(reader),
    to: readShard(reader),
    released: reader.varuint(),
    index: reader.varuint(),
    isWatched: reader.bool(),
    ownedBefore: reader.bool(),
    ownedAfter: reader.bool(),
  };
}

function readShard(reader: ByteReader): ShardId {
  const id = reader.varuint();
  if (id >= 2 ** 31) {
    throw new CodecError("malformed", `${id} is not the id of a shard`);
  }
  return ShardId(id);
}

function writeChange(writer: ByteWriter, { index, ordinal, isLast, event }: LoggedChange): void {
  writer.varuint(index);
  writer.varuint(ordinal);
  writer.bool(isLast);
  writeEvent(writer, event);
}

function readChange(reader: ByteReader): LoggedChange {
  return {
    index: reader.varuint(),
    ordinal: reader.varuint(),
    isLast: reader.bool(),
    event: readEvent(reader),
  };
}
