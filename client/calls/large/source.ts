/** The kinds of values that an upload reads in pieces. */
import { chunksOf, isStream, usedError, type ByteStream, type OpenStream } from "./streams.ts";

export type { ByteStream };

/** Values up to this size are sent as ordinary requests. Nodes have the same default. */
export const smallBytesMax = 1024 * 1024;
/** Maximum size of one write to a connection, so that slow progress is still visible. */
const pieceBytesMax = 256 * 1024;

/** A value that is read in pieces. A function must return the same bytes at each call. */
export type StreamedValue = ByteStream | Blob | (() => ByteStream);

/** The bytes of an upload. */
export interface UploadSource {
  /** The whole value, if it is in memory. */
  readonly bytes?: Uint8Array;
  /** The whole value, if a browser can send it by itself. */
  readonly blob?: Blob;
  readonly sizeBytes: number | null;
  readonly contentType: string;
  /** Set for a stream without bytes. It may be a new stream around a used one. */
  readonly isEmptyStream?: boolean;
  /** Whether `read` can begin at the first byte again. */
  canRepeat(): boolean;
  read(): AsyncIterable<Uint8Array>;
  /** Frees a stream that was not read to its end. */
  close(): void;
}

/** Waits for the next chunk of a stream. Rejects if the call ends first. */
type Wait = (chunk: Promise<Uint8Array | null>) => Promise<Uint8Array | null>;

const repeatable = {
  contentType: "application/octet-stream",
  canRepeat: () => true,
  close: () => {},
};

/** Returns whether a value is read in pieces. */
export function isStreamed(value: unknown): value is StreamedValue {
  return typeof value === "function" || isBlob(value) || isStream(value);
}

/** Returns the source for a value. It has read the beginning of a stream, or all of a short one. */
export async function sourceOf(
  value: StreamedValue,
  sizeBytes: number | null,
  wait: Wait,
): Promise<UploadSource> {
  if (typeof value === "function") {
    return readAgain(value, sizeBytes, wait);
  }
  if (!isBlob(value)) {
    return readOnce(value, sizeBytes, wait);
  }
  const contentType = value.type || repeatable.contentType;
  if (value.size <= smallBytesMax) {
    return inMemory(new Uint8Array(await value.arrayBuffer()), contentType);
  }
  const read = () => piecesOf(chunksOf(value.stream()), wait);
  return { ...repeatable, contentType, blob: value, sizeBytes: value.size, read };
}

/** Returns the source for bytes in memory. */
export function inMemory(bytes: Uint8Array, contentType: string): UploadSource {
  const read = async function* () {
    yield* split(bytes);
  };
  return { ...repeatable, contentType, bytes, sizeBytes: bytes.length, read };
}

/** Keeps the beginning of a stream, so that a request that fails early can be repeated. */
async function readOnce(
  stream: ByteStream,
  sizeBytes: number | null,
  wait: Wait,
): Promise<UploadSource> {
  const chunks = chunksOf(stream, sizeBytes === 0);
  const { close } = chunks;
  let head = new Uint8Array(0);
  let length = 0;
  try {
    while (length <= smallBytesMax) {
      const chunk = await wait(chunks.next());
      if (chunk === null) {
        const whole = inMemory(head.subarray(0, length), repeatable.contentType);
        return { ...whole, isEmptyStream: length === 0 };
      }
      if (length + chunk.length > head.length) {
        const larger = new Uint8Array(Math.max(2 * length, length + chunk.length));
        larger.set(head.subarray(0, length));
        head = larger;
      }
      head.set(chunk, length);
      length += chunk.length;
    }
  } catch (error) {
    close();
    throw error;
  }
  let isSpent = false;
  async function* read(): AsyncGenerator<Uint8Array> {
    yield* split(head.subarray(0, length));
    isSpent = true;
    yield* piecesOf(chunks, wait);
  }
  return { ...repeatable, sizeBytes, canRepeat: () => !isSpent, read, close };
}

/** Opens the first stream at once, so that a function without a usable one sends nothing. */
async function readAgain(
  open: () => ByteStream,
  sizeBytes: number | null,
  wait: Wait,
): Promise<UploadSource> {
  const opened = (): ByteStream => {
    const stream = open();
    if (!isStream(stream)) {
      throw new TypeError("a function cannot be stored, unless it returns a stream");
    }
    return stream;
  };
  const stream = opened();
  let chunks = chunksOf(stream);
  const first = await firstBytes(chunks, wait);
  if (first === null && sizeBytes !== 0 && "next" in stream) {
    // A finished generator looks like an empty one. But the function must return a new one.
    const second = opened();
    if (second === stream) {
      throw usedError();
    }
    chunksOf(second).close();
  }
  let isBegun = false;
  async function* read(): AsyncGenerator<Uint8Array> {
    if (isBegun) {
      chunks.close();
      yield* piecesOf((chunks = chunksOf(opened())), wait);
    } else {
      isBegun = true;
      yield* first === null ? [] : piecesOf(chunks, wait, first);
    }
  }
  const isEmptyStream = first === null;
  return { ...repeatable, sizeBytes, isEmptyStream, read, close: () => chunks.close() };
}

/** Resolves to the first chunk that is not empty, or to null. Closes the stream after an error. */
async function firstBytes(chunks: OpenStream, wait: Wait) {
  try {
    let chunk: Uint8Array | null;
    do {
      chunk = await wait(chunks.next());
    } while (chunk?.length === 0);
    return chunk;
  } catch (error) {
    chunks.close();
    throw error;
  }
}

async function* piecesOf(
  chunks: OpenStream,
  wait: Wait,
  first?: Uint8Array,
): AsyncGenerator<Uint8Array> {
  try {
    let chunk = first ?? (await wait(chunks.next()));
    while (chunk !== null) {
      yield* split(chunk);
      chunk = await wait(chunks.next());
    }
  } finally {
    chunks.close();
  }
}

function* split(bytes: Uint8Array): Generator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += pieceBytesMax) {
    yield bytes.subarray(at, at + pieceBytesMax);
  }
}

function isBlob(value: unknown): value is Blob {
  return (
    typeof value === "object" && /^\[object (Blob|File)\]$/.test({}.toString.call(value as object))
  );
}
