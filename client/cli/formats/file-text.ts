import { pipeline } from "node:stream";
import { createGunzip } from "node:zlib";
import { codeOf, messageOf } from "../../../cluster/errors.ts";
import { fileDecoder } from "../../../cluster/text-file.ts";
import { UsageError } from "../base/input.ts";

/** The first byte of gzip. It is a control character, with which no other format begins. */
const gzipStart = 0x1f;

/** Yields the text of a file in pieces, with its line ends unchanged. Expands gzip. */
export async function* textOf(
  chunks: AsyncIterable<Uint8Array>,
  name: string,
): AsyncGenerator<string> {
  const rest = chunks[Symbol.asyncIterator]();
  const decode = fileDecoder(name);
  try {
    const first: Uint8Array = (await rest.next()).value ?? new Uint8Array();
    const all = joined(first, { [Symbol.asyncIterator]: () => rest });
    for await (const chunk of first[0] === gzipStart ? expanded(all, name) : all) {
      yield decode(chunk, false);
    }
    yield decode(new Uint8Array(), true);
  } finally {
    // A pipeline reads ahead, so waiting for this could mean waiting for a silent pipe.
    void rest.return?.();
  }
}

/** Puts back a piece that was taken from the beginning of a stream. */
export async function* joined<Piece>(
  head: Piece,
  rest: AsyncIterable<Piece>,
): AsyncGenerator<Piece> {
  yield head;
  yield* rest;
}

async function* expanded(chunks: AsyncIterable<Uint8Array>, name: string): AsyncGenerator<Buffer> {
  const gunzip = createGunzip();
  let inputBytes = 0;
  async function* counted(): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      inputBytes += chunk.length;
      yield chunk;
    }
  }
  try {
    // Reading from the pipeline throws its errors.
    yield* pipeline(counted, gunzip, () => {});
  } catch (error) {
    const message = `${name}: gzip reports "${messageOf(error)}", so any of its keys may be wrong`;
    throw codeOf(error).startsWith("Z_") ? new UsageError(message) : error;
  }
  // zlib silently ignores everything from a zero byte that follows the data.
  if (gunzip.bytesWritten < inputBytes) {
    throw new UsageError(`${name} has other data after its gzip data`);
  }
}
