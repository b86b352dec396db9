import type { Readable, Writable } from "node:stream";
import type protobuf from "protobufjs";
import type { ListForm } from "../../data/keyspace/namespace-service.ts";
import type { EtcdError } from "./errors.ts";

/** Size up to which the admission of a call has counted its request. */
export const smallBytes = 8 * 1024;

/** Splits the bytes that a client sends into messages. */
export interface MessageReader {
  /** Bytes that were pushed, and are not part of a returned message. */
  readonly bufferedBytes: number;
  /** The most memory that reading the next message can need, as far as that is known. */
  readonly announcedBytes: number;
  push(chunk: Buffer): void;
  /** Returns the next message as protobuf, or null if it is not complete. Throws `EtcdError`. */
  next(): Buffer | null;
}

/** One call on a connection, as gRPC or as JSON. */
export interface CallWire {
  readonly input: Readable;
  /** Emits `drain`, and `close` when the call is over. */
  readonly output: Writable;
  readonly reader: MessageReader;
  /** The message that an empty body stands for, or null if a message is required. */
  readonly absentMessage: Buffer | null;
  encode(type: protobuf.Type, message: object): Buffer;
  readonly lists: ListForm;
  /** Encodes the only answer of a call, whose long lists have the form `lists`. */
  pieces(type: protobuf.Type, message: object, hasWritten: boolean): AsyncIterable<Uint8Array>;
  /**
   * Sends an encoded message. Returns false if the caller should wait for `drain`. Calls `onSent`
   * when the bytes have left the process, unless the call closes first.
   */
  write(bytes: Uint8Array, onSent?: () => void): boolean;
  /** Ends the call with success, after a last message if there is one. */
  end(bytes: Buffer | null): void;
  fail(error: EtcdError): void;
}
