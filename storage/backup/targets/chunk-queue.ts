/** Bytes that arrive in chunks of one size and leave in pieces of another. */
export class ChunkQueue {
  #chunks: Uint8Array[] = [];
  #length = 0;

  get length(): number {
    return this.#length;
  }

  /** Adds a chunk without copying it, so the caller must not change it afterwards. */
  push(chunk: Uint8Array): void {
    this.#chunks.push(chunk);
    this.#length += chunk.length;
  }

  /** Returns a copy of the first bytes. The queue must have that many. */
  peek(bytes: number): Buffer {
    return Buffer.concat(this.#chunks, bytes);
  }

  /** Removes and returns the first bytes. The queue must have that many. */
  take(bytes: number): Buffer {
    const piece = this.peek(bytes);
    let left = bytes;
    const rest: Uint8Array[] = [];
    for (const chunk of this.#chunks) {
      if (chunk.length > left) {
        rest.push(chunk.subarray(left));
      }
      left = Math.max(0, left - chunk.length);
    }
    this.#chunks = rest;
    this.#length -= bytes;
    return piece;
  }
}

/** Reads a stream until it ends, or until more than `bytesMax` bytes have arrived. */
export async function readPast(chunks: AsyncIterable<Uint8Array>, bytesMax: number) {
  const queue = new ChunkQueue();
  for await (const chunk of chunks) {
    queue.push(chunk);
    if (queue.length > bytesMax) {
      break;
    }
  }
  return queue.peek(queue.length);
}

/** Yields the same bytes in pieces of one size. Only the last piece is smaller, and never empty. */
export async function* inPieces(
  chunks: AsyncIterable<Uint8Array>,
  bytes: number,
): AsyncGenerator<Buffer> {
  const queue = new ChunkQueue();
  for await (const chunk of chunks) {
    queue.push(chunk);
    while (queue.length >= bytes) {
      yield queue.take(bytes);
    }
  }
  if (queue.length > 0) {
    yield queue.take(queue.length);
  }
}
