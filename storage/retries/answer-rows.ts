import { hash } from "node:crypto";
import {
  type ByteReader,
  type ByteWriter,
  decodeWith,
  expectVersion,
  readList,
} from "../codec/wire-codec.ts";
import { answerNameBytes, type RestoredAnswer } from "../commands/restore-commands.ts";
import type { StateRow } from "../state/state-scan.ts";

/* The two kinds of rows in the table of kept answers; see README.md. */

/** The first outcome of a command with an Idempotency-Key. */
export interface StoredAnswer {
  /** Number of the page that lists the answer. */
  readonly page: number;
  readonly client: string;
  /** The resource of the command; see `resourceOf`. */
  readonly resource: Uint8Array;
  readonly fingerprint: string;
  readonly outcome: Uint8Array;
}

/** The first outcomes of the writes that one batch has made in a shard. */
export interface SharedAnswer {
  page: number;
  readonly client: string;
  readonly fingerprint: string;
  /** The Idempotency-Key of the batch. */
  readonly key: string;
  /** By position in the batch. */
  readonly writes: Map<number, KeptWrite>;
}

/** One write of a `SharedAnswer`. */
export type KeptWrite = Pick<StoredAnswer, "resource" | "outcome">;

/** The Idempotency-Key of a batch, and the position of a write in that batch. */
export interface BatchPosition {
  readonly key: string;
  readonly at: number;
}

/** Length of the hash that identifies a row. */
export const nameBytes = answerNameBytes;

/** Estimated disk space of a row without its strings: its key and checksum, and numbers. */
const rowBytesMin = 100;
/** The same for each write of a batch. */
const writeBytesMin = 4;

/** Returns the parts of a key such as `5b1e/17`. Returns null for a key of another form. */
export function batchPositionOf(key: string): BatchPosition | null {
  const slash = key.lastIndexOf("/");
  const digits = slash < 0 ? "" : key.slice(slash + 1);
  return /^(0|[1-9]\d{0,4})$/.test(digits)
    ? { key: key.slice(0, slash), at: Number(digits) }
    : null;
}

/** Returns the hash that identifies an answer. It is short even if the key is long. */
export function nameOfAnswer(resource: Uint8Array, key: string): Uint8Array {
  return hashOf(resource.length, resource, key);
}

/** Returns the hash that identifies the answer of a batch. */
export function nameOfBatch(key: string): Uint8Array {
  // No resource has this length, so the two kinds of rows never have the same name.
  return hashOf(0xffff_ffff, new Uint8Array(0), key);
}

function hashOf(length: number, resource: Uint8Array, key: string): Uint8Array {
  const input = Buffer.allocUnsafe(4 + resource.length + Buffer.byteLength(key));
  input.writeUInt32BE(length, 0);
  input.set(resource, 4);
  input.write(key, 4 + resource.length);
  // A digest as a buffer would get memory of its own, which costs more than the hash.
  return Buffer.from(hash("sha256", input, "binary").slice(0, nameBytes), "latin1");
}

/** Returns the estimated disk space of a row. */
export function bytesOfRow(row: StoredAnswer | SharedAnswer): number {
  let bytes = rowBytesMin + row.client.length + row.fingerprint.length;
  if (!("writes" in row)) {
    return bytes + row.resource.length + row.outcome.length;
  }
  for (const write of row.writes.values()) {
    bytes += bytesOfWrite(write);
  }
  return bytes + row.key.length;
}

/** Returns the part of `bytesOfRow` that one write of a batch takes. */
export function bytesOfWrite({ resource, outcome }: KeptWrite): number {
  return writeBytesMin + resource.length + outcome.length;
}

/**
 * Returns the answers in a row as they leave the shard: one for each write, under the name that it
 * would have without a batch.
 */
export function answersOfRow({ key: name, body }: StateRow): readonly RestoredAnswer[] {
  const row = decodeAnswerRow(body);
  const { client, fingerprint } = row;
  if (!("writes" in row)) {
    return [{ name, resource: row.resource, client, fingerprint, outcome: row.outcome }];
  }
  return [...row.writes].map(([at, { resource, outcome }]) => {
    const own = nameOfAnswer(resource, `${row.key}/${at}`);
    return { name: own, resource, client, fingerprint, outcome };
  });
}

const answerVersion = 1;
const batchVersion = 2;

/** Returns whether a row of the table of answers is that of a batch. */
export function isBatchRow(body: Uint8Array): boolean {
  return body[0] === batchVersion;
}

/** Decodes a row of either kind. Bytes are views of `body`. */
export function decodeAnswerRow(body: Uint8Array): StoredAnswer | SharedAnswer {
  return isBatchRow(body) ? decodeSharedAnswer(body) : decodeAnswer(body);
}

/** Decodes the row of one answer. Bytes are views of `body`. */
export function decodeAnswer(body: Uint8Array): StoredAnswer {
  return decodeWith(readAnswer, body);
}

/** Decodes the row of a batch. Bytes are views of `body`. */
export function decodeSharedAnswer(body: Uint8Array): SharedAnswer {
  return decodeWith(readSharedAnswer, body);
}

/** Writes the row of one answer. */
export function writeAnswer(writer: ByteWriter, answer: StoredAnswer): void {
  writer.u8(answerVersion);
  writer.varuint(answer.page);
  writer.string(answer.client);
  writer.bytes(answer.resource);
  writer.string(answer.fingerprint);
  writer.bytes(answer.outcome);
}

function readAnswer(reader: ByteReader): StoredAnswer {
  expectVersion(reader, answerVersion, "a kept answer");
  return {
    page: reader.varuint(),
    client: reader.string(),
    resource: reader.bytes(),
    fingerprint: reader.string(),
    outcome: reader.bytes(),
  };
}

/** Writes the row of a batch. */
export function writeSharedAnswer(writer: ByteWriter, batch: SharedAnswer): void {
  writer.u8(batchVersion);
  writer.varuint(batch.page);
  writer.string(batch.client);
  writer.string(batch.fingerprint);
  writer.string(batch.key);
  writer.varuint(batch.writes.size);
  batch.writes.forEach(({ resource, outcome }, at) => {
    writer.varuint(at);
    writer.bytes(resource);
    writer.bytes(outcome);
  });
}

function readSharedAnswer(reader: ByteReader): SharedAnswer {
  expectVersion(reader, batchVersion, "the kept answer of a batch");
  return {
    page: reader.varuint(),
    client: reader.string(),
    fingerprint: reader.string(),
    key: reader.string(),
    writes: new Map(readList(reader, readWrite)),
  };
}

function readWrite(reader: ByteReader): readonly [number, KeptWrite] {
  return [reader.varuint(), { resource: reader.bytes(), outcome: reader.bytes() }];
}
