import type { IncomingHttpHeaders, OutgoingHttpHeaders, ServerHttp2Stream } from "node:http2";
import { gunzipSync } from "node:zlib";
import protobuf from "protobufjs";
import { codes, EtcdError, own } from "./errors.ts";
import { requestBytesMax } from "./messages.ts";
import { grpcLists, framePieces, prefixBytes } from "./pieces/grpc-pieces.ts";
import type { MessageReader, CallWire } from "./wire.ts";

/** The largest message that implementations of gRPC accept. */
const answerBytesMax = 2 ** 31 - 1;
/** Size above which a message is not even read, as in etcd. No setting allows more. */
const messageBytesMax = requestBytesMax + 512 * 1024;
const noBytes = Buffer.alloc(0);

const head = { ":status": 200, "content-type": "application/grpc" };
const withTrailers = { waitForTrailers: true };
const succeeded = { "grpc-status": "0" };
const unitMs = { H: 3_600_000, M: 60_000, S: 1000, m: 1, u: 1e-3, n: 1e-6 } as const;

/** Returns the milliseconds in `grpc-timeout`, or null without one. Throws if it is malformed. */
export function timeoutOf(header: string | string[] | undefined): number | null {
  if (header === undefined) {
    return null;
  }
  if (typeof header !== "string" || !/^\d{1,8}[HMSmun]$/.test(header)) {
    throw new EtcdError("Internal", "malformed grpc-timeout");
  }
  return Math.ceil(parseInt(header, 10) * unitMs[header.at(-1) as keyof typeof unitMs]);
}

/** Reads the frames of gRPC. */
export class FrameReader implements MessageReader {
  bufferedBytes = 0;
  readonly #encoding: string;
  #chunks: Buffer[] = [];
  /** Room for a whole frame of which only the beginning has arrived. It is the first chunk. */
  #frame: Buffer | null = null;
  #neededBytes = prefixBytes;

  /** `encoding` is the value of `grpc-encoding`. */
  constructor(encoding: string) {
    this.#encoding = encoding;
  }

  get announcedBytes(): number {
    if (this.bufferedBytes < prefixBytes) {
      return 0;
    }
    const [first = noBytes] = this.#chunks;
    const prefix = first.length < prefixBytes ? Buffer.concat(this.#chunks, prefixBytes) : first;
    const length = prefix.readUInt32BE(1);
    // `next` refuses a longer message without reading it.
    return length > messageBytesMax ? 0 : prefix[0] === 0 ? prefixBytes + length : messageBytesMax;
  }

  push(chunk: Buffer): void {
    // Each chunk would keep all that was read from the socket together with it.
    const copied =
      this.#frame === null
        ? 0
        : chunk.copy(this.#frame, Math.min(this.bufferedBytes, this.#frame.length));
    if (copied < chunk.length) {
      this.#chunks.push(copied === 0 ? chunk : chunk.subarray(copied));
    }
    this.bufferedBytes += chunk.length;
  }

  next(): Buffer | null {
    if (this.bufferedBytes < this.#neededBytes) {
      return null;
    }
    const bytes =
      this.#chunks.length > 1 ? Buffer.concat(this.#chunks) : (this.#chunks[0] ?? noBytes);
    const length = bytes.readUInt32BE(1);
    if (length > messageBytesMax) {
      const text = `grpc: received message larger than max (${length} vs. ${messageBytesMax})`;
      throw new EtcdError("ResourceExhausted", text);
    }
    const end = prefixBytes + length;
    if (bytes.length < end) {
      this.#frame = Buffer.allocUnsafe(end);
      bytes.copy(this.#frame);
      this.#chunks = [this.#frame];
      this.#neededBytes = end;
      return null;
    }
    this.#chunks = bytes.length === end ? [] : [bytes.subarray(end)];
    this.#frame = null;
    this.bufferedBytes -= end;
    this.#neededBytes = prefixBytes;
    const message = bytes.subarray(prefixBytes, end);
    return bytes[0] === 0 ? message : this.#inflate(bytes[0], message);
  }

  #inflate(flag: number | undefined, message: Buffer): Buffer {
    if (flag !== 1 || this.#encoding === "identity") {
      throw new EtcdError("Internal", "grpc: the flag for compression does not fit grpc-encoding");
    }
    if (this.#encoding !== "gzip") {
      throw new EtcdError("Unimplemented", "grpc: the only supported grpc-encoding is gzip");
    }
    try {
      return gunzipSync(message, { maxOutputLength: messageBytesMax });
    } catch (error) {
      throw error instanceof RangeError
        ? new EtcdError(
            "ResourceExhausted",
            `grpc: received message after decompression larger than max (${messageBytesMax})`,
          )
        : new EtcdError("Internal", "grpc: failed to decompress the received message");
    }
  }
}

/** A call of gRPC on a stream of HTTP/2. */
export class GrpcWire implements CallWire {
  readonly input: ServerHttp2Stream;
  readonly output: ServerHttp2Stream;
  readonly reader: FrameReader;
  readonly absentMessage = null;
  readonly lists = grpcLists;
  readonly pieces = grpcPieces;
  #trailers: OutgoingHttpHeaders = succeeded;

  constructor(stream: ServerHttp2Stream, headers: IncomingHttpHeaders) {
    this.input = stream;
    this.output = stream;
    this.reader = new FrameReader(String(headers["grpc-encoding"] ?? "identity"));
  }

  encode(type: protobuf.Type, message: object): Buffer {
    // The two zeros reserve the prefix. In Node.js, the writer returns a Buffer.
    const writer = protobuf.Writer.create().uint32(0).fixed32(0);
    const frame = type.encode(message, writer).finish() as Buffer;
    frame.writeUInt32BE(frame.length - prefixBytes, 1);
    return frame;
  }

  write(bytes: Uint8Array, onSent?: () => void): boolean {
    return !this.#begin() || this.output.write(bytes, onSent);
  }

  end(bytes: Buffer | null): void {
    if (this.#begin()) {
      this.output.end(bytes ?? undefined);
    }
  }

  fail({ code, message }: EtcdError): void {
    const stream = this.output;
    const text = message.toWellFormed().replace(/[^ -$&-~]+/g, encodeURIComponent);
    this.#trailers = { "grpc-status": String(codes[code].grpc), "grpc-message": text };
    if (stream.headersSent) {
      this.end(null);
    } else if (!stream.closed && !stream.destroyed) {
      stream.respond({ ...head, ...this.#trailers }, { endStream: true });
    }
  }

  /** Sends the headers, once. Returns false if the client has closed the stream. */
  #begin(): boolean {
    const stream = this.output;
    if (stream.closed || stream.destroyed) {
      return false;
    }
    if (!stream.headersSent) {
      stream.respond(head, withTrailers);
      stream.on("wantTrailers", () => stream.sendTrailers(this.#trailers));
    }
    return true;
  }
}

/** Yields the frame of an answer that has long lists. */
export function grpcPieces(
  type: protobuf.Type,
  message: object,
  hasWritten: boolean,
): AsyncGenerator<Uint8Array> {
  return framePieces(type, message, {
    checkSize(bytes) {
      if (bytes > answerBytesMax) {
        const text = `trying to send message larger than max (${bytes} vs. ${answerBytesMax})`;
        throw hasWritten
          ? own("Unavailable", `the request has run, but its answer is too large: ${text}`)
          : new EtcdError("ResourceExhausted", `grpc: ${text}`);
      }
    },
    changed: () => own("Unavailable", "the keys of the answer have changed while it was sent"),
  });
}
