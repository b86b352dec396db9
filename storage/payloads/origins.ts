import type { Extent } from "./payload-files.ts";

interface Origin {
  /** Position of the payload in its buffer. */
  readonly start: number;
  readonly extent: Extent;
}

/**
 * Remembers where the payloads of log entries were written, as long as they are in memory. The
 * value of a command is a view of its entry, so a row can point to the bytes that the log wrote.
 */
export class PayloadOrigins {
  readonly #byBuffer = new WeakMap<ArrayBufferLike, Origin[]>();

  /** Records that `bytes`, which never change, are durable at `extent`. */
  add(bytes: Uint8Array, extent: Extent): void {
    const origins = this.#byBuffer.get(bytes.buffer) ?? [];
    this.#byBuffer.set(bytes.buffer, origins);
    const origin = { start: bytes.byteOffset, extent };
    // The log may write an old entry again. Its newer extent replaces the older one.
    const known = origins.findIndex(({ start }) => start === origin.start);
    origins[known === -1 ? origins.length : known] = origin;
  }

  /** Returns the extent of `bytes` if they are a view of a known payload, or null. */
  find({ buffer, byteOffset, length }: Uint8Array): Extent | null {
    for (const { start, extent } of this.#byBuffer.get(buffer) ?? []) {
      if (byteOffset >= start && byteOffset + length <= start + extent.length) {
        return { file: extent.file, offset: extent.offset + byteOffset - start, length };
      }
    }
    return null;
  }
}
