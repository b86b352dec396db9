import { finished } from "node:stream/promises";
import { createGunzip } from "node:zlib";
import { fileHeadBytes, fileKindOf } from "../../../cluster/diagnosis/file-kind.ts";
import { UsageError } from "../base/input.ts";
import { refuseBinary } from "../base/text-file.ts";

/** Bytes that are expanded at once. They can become a thousand times as many. */
const sliceBytes = 16 * 1024;

/**
 * Yields the content of a file, expanded if it is compressed with gzip. Throws at the place where
 * such a file is truncated or damaged.
 */
export async function* decompressed(
  chunks: AsyncIterable<Uint8Array>,
  name: string,
): AsyncGenerator<Uint8Array> {
  let gunzip: Gunzip | null = null;
  let isFirst = true;
  try {
    for await (const chunk of withWholeHead(chunks)) {
      if (isFirst && chunk[0] === 0x1f && chunk[1] === 0x8b) {
        if (fileKindOf(chunk)?.id !== "gzip") {
          refuseBinary(chunk, name);
        }
        gunzip = new Gunzip(name);
      }
      isFirst = false;
      yield* gunzip?.add(chunk) ?? [chunk];
    }
    yield* gunzip?.end() ?? [];
  } finally {
    gunzip?.close();
  }
}

/** Joins the first chunks, until they are enough to recognise the file. */
async function* withWholeHead(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let head: Uint8Array = new Uint8Array();
  for await (const chunk of chunks) {
    if (head.length >= fileHeadBytes) {
      yield chunk;
    } else if ((head = Buffer.concat([head, chunk])).length >= fileHeadBytes) {
      yield head;
    }
  }
  yield* head.length < fileHeadBytes ? [head] : [];
}

/** Expands one file. Unlike a pipeline, it never reads ahead, so a silent pipe cannot hold it. */
class Gunzip {
  readonly #name: string;
  readonly #gunzip = createGunzip();
  readonly #output: Buffer[] = [];
  readonly #ended: Promise<void>;
  #error: unknown = null;
  #inputBytes = 0;
  #onError = (): void => {};

  constructor(name: string) {
    this.#name = name;
    this.#gunzip.on("data", (bytes: Buffer) => this.#output.push(bytes));
    this.#ended = finished(this.#gunzip).catch((error: unknown) => {
      this.#error = error;
      this.#onError();
    });
  }

  async *add(chunk: Uint8Array): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < chunk.length; at += sliceBytes) {
      const slice = chunk.subarray(at, at + sliceBytes);
      if (this.#gunzip.bytesWritten === this.#inputBytes) {
        await new Promise<void>((resolve) => {
          this.#onError = resolve;
          this.#gunzip.write(slice, () => resolve());
        });
      }
      this.#inputBytes += slice.length;
      yield* this.#take();
      // zlib ignores everything after a zero byte that follows the data. Only padding is harmless.
      const ignoredBytes = this.#inputBytes - this.#gunzip.bytesWritten;
      if (ignoredBytes > 0 && slice.subarray(-ignoredBytes).some((byte) => byte !== 0)) {
        throw new UsageError(`${this.#name} has other data after its gzip data`);
      }
    }
  }

  async *end(): AsyncGenerator<Uint8Array> {
    this.#gunzip.end();
    await this.#ended;
    yield* this.#take();
  }

  close(): void {
    this.#gunzip.destroy();
  }

  *#take(): Generator<Uint8Array> {
    yield* this.#output.splice(0);
    if (this.#error === null) {
      return;
    }
    const { code, message } = this.#error as NodeJS.ErrnoException;
    throw new UsageError(
      code === "Z_BUF_ERROR"
        ? `${this.#name} is truncated: its gzip data ends too early. Copy the file again, or import the part that is there: gzip -dc FILE | flotilla import --partial`
        : `${this.#name} is damaged: gzip reports "${message}", so any of its keys may be wrong. Import a good copy from its beginning.`,
    );
  }
}
