import { readEvent, writeEvent } from "../../../storage/commands/record-codec.ts";
import { shardIdField } from "../../../storage/commands/reconfiguration-codec.ts";
import * as field from "../../../storage/codec/fields.ts";
import { bool, Field, list, struct, uint, union } from "../../../storage/codec/fields.ts";
import { formOf } from "../../routing/peer-calls.ts";
import type { KeySelector, WatchFilter, WatchPosition } from "../../base/api/service.ts";
import type { ChangeChunk, LoggedChange, WantedChanges } from "./changes.ts";
import type { ShardMoves, WatchedMove } from "./moves.ts";

/*
 * The binary format of polls, by which a node reads the changes of a shard from another node:
 *
 *    poll   := version u8, after? position, filter, wantPrevious bool, bytesMax, waitMs, [lastMove]
 *    answer := version u8, type u8, [position, changes, [moves]]
 *
 * `lastMove` and `moves` exist only after an arc move.
 *
 * The transport carries them in a `ForwardRequest` of kind "watch" and in its response.
 */
const version = 1;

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

/** The answer to a poll. `gone`: the node no longer has all changes after the position. */
export type WatchAnswer =
  | {
      readonly type: "changes";
      readonly chunk: ChangeChunk;
      /** The shard's arc moves. Absent if the watch knows them all. */
      readonly moves?: ShardMoves;
    }
  | { readonly type: "gone" };

const position = struct<WatchPosition>({ index: uint, events: uint });

const selectors = {
  key: { code: 1, fields: { key: field.bytes } },
  prefix: { code: 2, fields: { prefix: field.bytes } },
};
const selector = union<KeySelector>("filter", selectors, "malformed");
const anyOf = { code: 3, fields: { selectors: list(selector) } };

const poll = struct<Omit<WatchPoll, "lastMove">>({
  after: field.optional(position),
  filter: union<WatchFilter>("filter", { ...selectors, any_of: anyOf }, "malformed"),
  wantPrevious: bool,
  bytesMax: uint,
  waitMs: uint,
});

const change = struct<LoggedChange>({
  index: uint,
  ordinal: uint,
  isLast: bool,
  event: new Field(writeEvent, readEvent),
});

const move = struct<WatchedMove>({
  id: uint,
  from: shardIdField,
  to: shardIdField,
  released: uint,
  index: uint,
  isWatched: bool,
  ownedBefore: bool,
  ownedAfter: bool,
});

const changes = struct<{ type: "changes"; chunk: ChangeChunk }>({
  type: field.implied("changes"),
  chunk: struct<ChangeChunk>({ position, changes: list(change) }),
});

const answer = union<WatchAnswer>(
  "answer",
  {
    changes: { code: 1, fields: withTrailing(changes, "moves", list(move)) },
    gone: { code: 2, fields: {} },
  },
  "malformed",
);

/** Decoding throws a CodecError if the bytes are malformed. */
export const { encode: encodePoll, decode: decodePoll } = formOf<WatchPoll>(
  field.versioned("a watch poll", version, withTrailing(poll, "lastMove", uint)),
);

/** Decoding throws a CodecError if the bytes are malformed. */
export const { encode: encodeAnswer, decode: decodeAnswer } = formOf(
  field.versioned("an answer to a watch poll", version, answer),
);

/** Appends an optional property, which takes no bytes if it is absent. It must end the message. */
function withTrailing<Head, Name extends string, Tail>(
  head: Field<Head>,
  name: Name,
  tail: Field<Tail>,
): Field<Head & Partial<Record<Name, Tail>>> {
  return new Field<Head & Partial<Record<Name, Tail>>>(
    (writer, value) => {
      head.write(writer, value);
      if (value[name] !== undefined) {
        tail.write(writer, value[name]);
      }
    },
    (reader) =>
      ({
        ...head.read(reader),
        ...(reader.remaining > 0 && { [name]: tail.read(reader) }),
      }) as Head & Partial<Record<Name, Tail>>,
  );
}
