import { type FeatureLevel, firstFeatureLevel, predates } from "../../cluster/feature-level.ts";
import { encodeWithSingleCopy } from "../codec/single-copy.ts";
import {
  CodecError,
  decodeWith,
  expectVersion,
  type ByteReader,
  type ByteWriter,
} from "../codec/wire-codec.ts";
import { commandField } from "./command-table.ts";
import type { Command, CommandEnvelope, IdempotencyKey, RequestId } from "./commands.ts";
import { readFeatureLevel } from "./record-codec.ts";

/*
 * envelope := version u8, flags u8, [level], [request], [idempotency], command
 * command  := code u8, fields; see the rows that command-table.ts joins
 */
const version = 1;
const hasRequest = 1;
const hasIdempotency = 2;
const hasLevel = 4;

/**
 * Encodes a command with the information that makes its retries safe. Nodes send it to the leader
 * in this form, and the log contains the same bytes.
 */
export function encodeCommandEnvelope(envelope: CommandEnvelope): Uint8Array {
  return encodeWithSingleCopy(writeEnvelope, envelope);
}

/** Encodes a command that a leader proposes by itself, and so needs no request id. */
export function encodeOwnCommand(command: Command, level = firstFeatureLevel): Uint8Array {
  return encodeCommandEnvelope({ level, request: null, idempotency: null, command });
}

/**
 * Decodes a command envelope. Byte fields are views of `bytes`. Throws CodecError if `bytes` are
 * not an envelope.
 */
export function decodeCommandEnvelope(bytes: Uint8Array): CommandEnvelope {
  return decodeWith(readEnvelope, bytes);
}

function writeEnvelope(writer: ByteWriter, envelope: CommandEnvelope): void {
  const { level, request, idempotency } = envelope;
  const namesLevel = !predates(level, "command_levels");
  writer.u8(version);
  writer.u8(
    (request === null ? 0 : hasRequest) |
      (idempotency === null ? 0 : hasIdempotency) |
      (namesLevel ? hasLevel : 0),
  );
  if (namesLevel) {
    writer.varuint(level);
  }
  if (request !== null) {
    writeRequestId(writer, request);
  }
  if (idempotency !== null) {
    writer.string(idempotency.key);
    writer.string(idempotency.fingerprint);
    if (!predates(level, "kept_answers")) {
      writer.string(idempotency.client);
    }
  }
  commandField.write(writer, envelope.command);
}

function readEnvelope(reader: ByteReader): CommandEnvelope {
  expectVersion(reader, version, "a command");
  const flags = reader.u8();
  if (flags > (hasRequest | hasIdempotency | hasLevel)) {
    throw new CodecError("malformed", `unknown flags ${flags}`);
  }
  const level = (flags & hasLevel) === 0 ? firstFeatureLevel : readFeatureLevel(reader);
  return {
    level,
    request: (flags & hasRequest) === 0 ? null : readRequestId(reader),
    idempotency: (flags & hasIdempotency) === 0 ? null : readIdempotency(reader, level),
    command: commandField.read(reader),
  };
}

/** Writes the id by which a shard recognises a retry. */
export function writeRequestId(writer: ByteWriter, request: RequestId): void {
  writer.string(request.origin);
  writer.varuint(request.sequence);
  writer.varuint(request.ackedBelow);
}

/** Reads the id of `writeRequestId`. */
export function readRequestId(reader: ByteReader): RequestId {
  return { origin: reader.string(), sequence: reader.varuint(), ackedBelow: reader.varuint() };
}

function readIdempotency(reader: ByteReader, level: FeatureLevel): IdempotencyKey {
  return {
    key: reader.string(),
    fingerprint: reader.string(),
    client: predates(level, "kept_answers") ? "" : reader.string(),
  };
}
