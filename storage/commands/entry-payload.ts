import { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { encodeWithSingleCopy } from "../codec/single-copy.ts";
import {
  ByteReader,
  decodeWith,
  expectVersion,
  readList,
  writeList,
  type ByteWriter,
} from "../codec/wire-codec.ts";
import { type ClockTime, clockTimeField } from "./time-commands.ts";

/** The content of a Raft entry of type `command`. */
export interface EntryPayload {
  /**
   * The highest revision of any shard that the proposing leader knew. Changes of this entry get
   * higher revisions.
   */
  readonly floor: Revision;
  /** Encoded `CommandEnvelope`s in the order of their application, as views of the payload. */
  readonly commands: readonly Uint8Array[];
  /** Present if the leader wants the changes of this entry in the shard's feed. */
  readonly stamp?: FeedStamp | undefined;
  /** The leader's reading of the expiry clock. Present once it has applied `stamped_time`. */
  readonly time?: ClockTime | undefined;
}

/** The time of a log entry, and the limits by which it removes old rows of the feed. */
export interface FeedStamp {
  /** The leader's time of day. */
  readonly atMs: number;
  /** The changes up to this revision may be removed when they are `keepMs` old. */
  readonly archived: number;
  readonly keepMs: number;
  /** Size above which the oldest changes are removed in any case. */
  readonly bytesMax: number;
}

const { struct, uint } = field;
const [version, stampedVersion] = [1, 2];
/** Announces a time in front of the version. */
const timeMark = 3;
const stampField = struct<FeedStamp>({ atMs: uint, archived: uint, keepMs: uint, bytesMax: uint });

/**
 * Encodes all commands that a shard's leader proposes in one turn as one log entry. The format is
 * any time, version u8, the stamp in version 2, floor, and the commands, each with its length.
 */
export function encodeEntryPayload(
  floor: Revision,
  commands: readonly Uint8Array[],
  stamp?: FeedStamp,
  time?: ClockTime,
): Uint8Array {
  return encodeWithSingleCopy(writePayload, { floor, commands, stamp, time }, true);
}

function writePayload(writer: ByteWriter, payload: EntryPayload): void {
  if (payload.time !== undefined) {
    writer.u8(timeMark);
    clockTimeField.write(writer, payload.time);
  }
  writer.u8(payload.stamp === undefined ? version : stampedVersion);
  if (payload.stamp !== undefined) {
    stampField.write(writer, payload.stamp);
  }
  writer.varuint(payload.floor);
  writeList(writer, payload.commands, field.bytes.write);
}

/** Decodes a payload, but not the commands in it. Throws CodecError if it is malformed. */
export function decodeEntryPayload(bytes: Uint8Array): EntryPayload {
  return decodeWith(readPayload, bytes);
}

/** Decodes only the time of a payload. */
export function timeOfPayload(bytes: Uint8Array): ClockTime | undefined {
  return bytes[0] === timeMark ? clockTimeField.read(new ByteReader(bytes.subarray(1))) : undefined;
}

function readPayload(reader: ByteReader): EntryPayload {
  const time = reader.skips(timeMark) ? clockTimeField.read(reader) : undefined;
  const stamp = reader.skips(stampedVersion) ? stampField.read(reader) : undefined;
  if (stamp === undefined) {
    expectVersion(reader, version, "an entry");
  }
  const floor = Revision(reader.varuint());
  return { floor, commands: readList(reader, field.bytes.read), stamp, time };
}
