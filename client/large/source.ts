/** The kinds of values that an upload reads in pieces. */
import { unlessAborted } from "../time.ts";
import { bytesOf, encodeValue } from "../values.ts";

/** Values up to this size are sent as ordinary requests. Nodes have the same default. */
export const smallBytesMax = 1024 * 1024;
/** Maximum size of one write to a connection, so that slow progress is still visible. */
const pieceBytesMax = 256 * 1024;

/** Bytes that arrive in pieces: a web stream, a stream of Node.js, or any async iterable. */
export type ByteStream = ReadableStream<Uint8Array> | AsyncIterable<Uint8Array | string>;

/** A value that is read in pieces. A function must return the same bytes at each call. */
export type StreamedValue = ByteStream | Blob | (() => ByteStream);

/** The bytes of an upload. */
export interface Source {
  /** The whole value, if it is in memory. */
  readonly bytes?: Uint8Array;
  /** The whole value, if a browser can send it by itself. */
  readonly blob?: Blob;
  readonly sizeBytes: number | null;
  readonly contentType: string;
  /** Whether `read` can begin at the first byte again. */
  canRepeat(): boolean;
  read(): AsyncIterable<Uint8Array>;
  /** Frees a stream that was not read to its end. */
  close(): void;
}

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
  signals: readonly AbortSignal[],
): Promise<Source> {
  if (typeof value === "function") {
    return { ...repeatable, sizeBytes, read: () => piecesOf(value()) };
  }
  if (!isBlob(value)) {
    return readOnce(value, sizeBytes, signals);
  }
  const contentType = value.type || repeatable.contentType;
  if (value.size <= smallBytesMax) {
    return inMemory(new Uint8Array(await value.arrayBuffer()), contentType);
  }
  const read = () => piecesOf(value.stream());
  return { ...repeatable, contentType, blob: value, sizeBytes: value.size, read };
}

/** Returns the source for bytes in memory. */
export function inMemory(bytes: Uint8Array, contentType: string): Source {
  const read = async function* () {
    yield* split(bytes);
  };
  return { ...repeatable, contentType, bytes, sizeBytes: bytes.length, read };
}

/** Keeps the beginning of a stream, so that a request that fails early can be repeated. */
async function readOnce(
  stream: ByteStream,
  sizeBytes: number | null,
  signals: readonly AbortSignal[],
): Promise<Source> {
  const chunks = iteratorOf(stream);
  const close = (): void => void chunks.return?.().catch(() => {});
  let head = new Uint8Array(0);
  let length = 0;
  try {
    while (length <= smallBytesMax) {
      const next = await unlessAborted(chunks.next(), signals);
      if (next.done === true) {
        return inMemory(head.subarray(0, length), repeatable.contentType);
      }
      const chunk = chunkOf(next.value);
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
    yield* piecesOf({ [Symbol.asyncIterator]: () => chunks });
  }
  return { ...repeatable, sizeBytes, canRepeat: () => !isSpent, read, close };
}

async function* piecesOf(stream: ByteStream | AsyncIterable<unknown>): AsyncGenerator<Uint8Array> {
  if (!isStream(stream)) {
    throw new TypeError("a function cannot be stored, unless it returns a stream");
  }
  for await (const chunk of { [Symbol.asyncIterator]: () => iteratorOf(stream) }) {
    yield* split(chunkOf(chunk));
  }
}

function* split(bytes: Uint8Array): Generator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += pieceBytesMax) {
    yield bytes.subarray(at, at + pieceBytesMax);
  }
}

function chunkOf(chunk: unknown): Uint8Array {
  const bytes = typeof chunk === "string" ? encodeValue(chunk).bytes : bytesOf(chunk);
  if (bytes === null) {
    throw new TypeError(`a stream must consist of bytes or strings, not of ${typeof chunk}s`);
  }
  return bytes;
}

/** Returns an iterator whose `return` also ends a read that is waiting, where that is possible. */
function iteratorOf(stream: ByteStream): AsyncIterator<unknown> {
  const done = { done: true, value: undefined } as const;
  if ("getReader" in stream) {
    const reader = stream.getReader();
    return {
      next: () => reader.read() as Promise<IteratorResult<unknown>>,
      return: () => reader.cancel().then(() => done),
    };
  }
  const iterator = stream[Symbol.asyncIterator]();
  return {
    next: () => iterator.next(),
    return: async () => {
      (stream as { destroy?: () => void }).destroy?.();
      await iterator.return?.();
      return done;
    },
  };
}

function isStream(value: unknown): value is ByteStream {
  return (
    typeof value === "object" &&
    value !== null &&
    (Symbol.asyncIterator in value || typeof Reflect.get(value, "getReader") === "function")
  );
}

function isBlob(value: unknown): value is Blob {
  return (
    typeof value === "object" && /^\[object (Blob|File)\]$/.test({}.toString.call(value as object))
  );
}
