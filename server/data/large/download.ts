import { bytesOfChunk } from "../../../storage/commands/large-manifest.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { HeldPart, RequestContext } from "../../base/api/service.ts";
import type { Call } from "../keyspace/call.ts";
import {
  clientGone,
  renewalsPerLifetime,
  withRetries,
  repeat,
  type TransferOptions,
} from "./retries.ts";
import type { DownloadRequest } from "../keyspace/large-values.ts";

/** A chunk that is being read. The promise never rejects, because it may never be awaited. */
interface Reading {
  readonly part: HeldPart;
  readonly chunk: Promise<Uint8Array | { readonly error: unknown }>;
}

/** Reads a range of a large value, a few chunks ahead of its consumer. */
export class Download {
  readonly #options: TransferOptions;
  readonly #request: DownloadRequest;
  readonly #call: Call;

  constructor(options: TransferOptions, request: DownloadRequest, call: Call) {
    this.#options = options;
    this.#request = request;
    this.#call = call;
  }

  /** Yields the bytes in order. Each piece counts as memory until the next one is asked for. */
  async *pieces(): AsyncGenerator<Uint8Array, void> {
    const { limits, timers, work } = this.#options;
    const { start, end, large } = this.#request;
    const { chunkBytes } = large;
    const chunks = start < end ? Math.ceil(end / chunkBytes) : 0;
    const first = Math.floor(start / chunkBytes);
    const keeping = repeat(timers, limits.retiredMs / renewalsPerLifetime, async () =>
      // The consumer may have left without closing this generator.
      this.#call.isOpen ? this.#keep() : keeping.cancel(),
    );
    const ahead: Reading[] = [];
    let next = first;
    const readNext = (part: HeldPart): void => {
      if (next < chunks) {
        ahead.push({
          part,
          chunk: this.#read(next++, part).catch((error: unknown) => ({ error })),
        });
      }
    };
    try {
      for (let lane = 0; lane < limits.chunksInFlight; lane++) {
        readNext(this.#call.part());
      }
      let at = first * chunkBytes;
      for (let reading = ahead[0]; reading !== undefined; reading = ahead[0]) {
        const chunk = await reading.chunk;
        if (!(chunk instanceof Uint8Array)) {
          throw chunk.error;
        }
        const piece = chunk.subarray(Math.max(0, start - at), end - at);
        work?.onLarge("downloaded", piece.length);
        yield piece;
        at += chunkBytes;
        ahead.shift();
        reading.part.release();
        // Chunks on this node arrive without a wait, so other clients would get no turn.
        await this.#call.nextSlice();
        readNext(reading.part);
      }
    } finally {
      keeping.cancel();
      ahead.forEach(({ part, chunk }) => void chunk.then(part.release));
    }
  }

  /** Renews the chunks' lifetime, so that they stay even if the key is overwritten. */
  async #keep(): Promise<void> {
    const { cleanup } = this.#options;
    const name = { key: this.#request.key, id: this.#request.large.id };
    if ((await cleanup.stageOf(name)) === "retired") {
      await cleanup.send({ type: "upload_keep", ...name, chunks: 0 });
    }
  }

  async #read(index: number, part: HeldPart): Promise<Uint8Array> {
    const { key, large } = this.#request;
    if (!this.#call.isOpen) {
      throw clientGone();
    }
    const query = { type: "chunk", key, id: large.id, index } as const;
    const ask = async (type: "stale" | "linearizable", context: RequestContext) =>
      (await this.#options.gatekeeper.queryStep(query, { type }, context)).value.bytes;
    // Chunks never change, so any replica that has one may serve it.
    const bytes = await withRetries(
      this.#options,
      this.#call,
      part,
      async (context) => (await ask("stale", context)) ?? ask("linearizable", context),
    );
    if (bytes?.length !== bytesOfChunk(large, index)) {
      throw await this.#missing(index);
    }
    return bytes;
  }

  async #missing(index: number): Promise<ServiceError> {
    const { key, large } = this.#request;
    if ((await this.#options.cleanup.stageOf({ key, id: large.id })) !== "live") {
      const detail = "the key has changed, and this version is no longer stored; read it again";
      return new ServiceError("value_replaced", detail);
    }
    this.#options.work?.onLarge("lost", 1);
    return new ServiceError(
      "value_incomplete",
      `the bytes from position ${index * large.chunkBytes} on are missing, because a shard has lost writes; store the value again, or restore it from a backup`,
    );
  }
}
