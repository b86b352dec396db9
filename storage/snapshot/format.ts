import type { SnapshotMetadata } from "../../cluster/types.ts";
import { type AppliedState, readAppliedState, writeAppliedState } from "../log/applied-record.ts";
import { FixedReader, FixedWriter } from "../codec/fixed-codec.ts";
import { crc32c } from "../disk/checksum.ts";
import { StoreFailure } from "../disk/failure.ts";
import { readU32, stateKeyTail } from "../disk/keys.ts";

/**
 * The first bytes of every snapshot. The whole format is:
 *
 *     "flotsnap" [version u32] frame*
 *     frame = [type u8][length u32][crc32c u32][body of that length]
 *     types: 1 header, 2 block of records, 3 trailer
 *
 * The checksum of each frame continues the checksum of the previous frame. So a frame that is
 * damaged, missing, repeated or out of order is noticed at once.
 */
export const snapshotMagic: Uint8Array = Buffer.from("flotsnap");
/** The only version. Any change of the frames or their bodies needs a new version. */
export const snapshotVersion = 1;
/** Number of bytes before the first frame. */
export const preambleBytes = 12;
/** Size of the header of a frame: type, length and checksum. */
export const frameHeaderBytes = 9;
/** Size at which a block is finished. Blocks contain whole records, so they can be larger. */
export const blockBytesTarget = 64 * 1024;
/** Maximum size of a frame that a receiver accepts. No valid record is larger. */
export const frameBytesMax = 256 * 1024 * 1024;

/** The types of frames. The type is the first byte of a frame. */
export const frameType = { header: 1, block: 2, trailer: 3 } as const;
/** One of the frame types. */
export type FrameType = (typeof frameType)[keyof typeof frameType];

/** Content of the first frame. It describes the state in the snapshot. */
export interface SnapshotHead {
  /** The shard of the snapshot, according to the sender. The receiver must check it. */
  readonly shard: number;
  readonly state: AppliedState;
}

/** Content of the last frame: the number of records in the snapshot. */
export interface SnapshotTrailer {
  readonly records: number;
}

/** Returns the part of the state's description that Raft needs. */
export function metadataOf(state: AppliedState): SnapshotMetadata {
  return { index: state.index, term: state.term, configuration: state.configuration };
}

/** Returns the first bytes of a snapshot, which are magic and version. */
export function encodePreamble(): Uint8Array {
  return new FixedWriter(preambleBytes).raw(snapshotMagic).u32(snapshotVersion).finish();
}

/** Throws StoreFailure `bad_snapshot` if the data is not a snapshot, or has another version. */
export function checkPreamble(preamble: Uint8Array): void {
  if (Buffer.compare(preamble.subarray(0, snapshotMagic.length), snapshotMagic) !== 0) {
    throw new StoreFailure("bad_snapshot", "these bytes are not a Flotilla snapshot");
  }
  const version = readU32(preamble, snapshotMagic.length);
  if (version !== snapshotVersion) {
    throw new StoreFailure(
      "bad_snapshot",
      `the snapshot has format ${version}, this version of Flotilla reads ${snapshotVersion}: use the newer version`,
    );
  }
}

/** Encodes the body of the header frame. */
export function encodeHead(head: SnapshotHead): Uint8Array {
  const writer = new FixedWriter(256).u32(head.shard);
  writeAppliedState(writer, head.state);
  return writer.finish();
}

/** Decodes the body of the header frame. Throws StoreFailure `corrupt` if it is damaged. */
export function decodeHead(body: Uint8Array): SnapshotHead {
  const reader = new FixedReader(body, "a snapshot's header");
  const head = { shard: reader.u32(), state: readAppliedState(reader) };
  reader.end();
  return head;
}

/** Encodes the body of the trailer frame. */
export function encodeTrailer(trailer: SnapshotTrailer): Uint8Array {
  return new FixedWriter(8).u64(trailer.records).finish();
}

/** Decodes the body of the trailer frame. Throws StoreFailure `corrupt` if it is damaged. */
export function decodeTrailer(body: Uint8Array): SnapshotTrailer {
  const reader = new FixedReader(body, "a snapshot's trailer");
  const trailer = { records: reader.u64() };
  reader.end();
  return trailer;
}

/**
 * Collects records of the state in one frame. Each record is encoded as `[key length u32][value
 * length u32][key][value]`. The key consists of table and key, without shard and generation.
 */
export class BlockBuilder {
  #buffer = Buffer.allocUnsafe(frameHeaderBytes + blockBytesTarget + 16 * 1024);
  #length = frameHeaderBytes;

  get isEmpty(): boolean {
    return this.#length === frameHeaderBytes;
  }

  get isFull(): boolean {
    return this.#length >= frameHeaderBytes + blockBytesTarget;
  }

  /** Adds a record of the state. `key` is its complete key in the database. */
  add(key: Uint8Array, value: Uint8Array): void {
    const tail = stateKeyTail(key);
    const end = this.#length + 8 + tail.length + value.length;
    if (end > this.#buffer.length) {
      const larger = Buffer.allocUnsafe(end);
      larger.set(this.#buffer.subarray(0, this.#length), 0);
      this.#buffer = larger;
    }
    this.#buffer.writeUInt32BE(tail.length, this.#length);
    this.#buffer.writeUInt32BE(value.length, this.#length + 4);
    this.#buffer.set(tail, this.#length + 8);
    this.#buffer.set(value, this.#length + 8 + tail.length);
    this.#length = end;
  }

  /**
   * Finishes the frame and starts a new one. Returns the finished frame and its checksum, which the
   * next frame must continue.
   */
  finish(previousCrc: number): { readonly frame: Uint8Array; readonly crc: number } {
    const frame = this.#buffer.subarray(0, this.#length);
    const crc = sealFrame(frame, frameType.block, previousCrc);
    this.#buffer = Buffer.allocUnsafe(frameHeaderBytes + blockBytesTarget + 16 * 1024);
    this.#length = frameHeaderBytes;
    return { frame, crc };
  }
}

/** Returns a frame with this body, and its checksum. */
export function encodeFrame(
  type: FrameType,
  body: Uint8Array,
  previousCrc: number,
): { readonly frame: Uint8Array; readonly crc: number } {
  const frame = Buffer.allocUnsafe(frameHeaderBytes + body.length);
  frame.set(body, frameHeaderBytes);
  return { frame, crc: sealFrame(frame, type, previousCrc) };
}

/** Returns the records of a block. Keys and values are views of `body`. */
export function* recordsOf(
  body: Uint8Array,
): Generator<readonly [key: Uint8Array, value: Uint8Array]> {
  const reader = new FixedReader(body, "a block of a snapshot");
  while (reader.remaining > 0) {
    const keyLength = reader.u32();
    const valueLength = reader.u32();
    yield [reader.raw(keyLength), reader.raw(valueLength)];
  }
}

/**
 * Returns the checksum of a frame, which covers type, length and body. It continues the checksum of
 * the previous frame.
 */
export function frameCrc(frame: Uint8Array, previousCrc: number): number {
  return crc32c(frame, crc32c(frame, previousCrc, 0, 5), frameHeaderBytes);
}

function sealFrame(frame: Buffer, type: FrameType, previousCrc: number): number {
  frame[0] = type;
  frame.writeUInt32BE(frame.length - frameHeaderBytes, 1);
  const crc = frameCrc(frame, previousCrc);
  frame.writeUInt32BE(crc, 5);
  return crc;
}
