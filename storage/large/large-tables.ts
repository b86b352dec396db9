import { done, type ResultOf } from "../commands/commands.ts";
import type { LargeAnswer, LargeCommand, LargeQuery } from "../commands/large-commands.ts";
import type { LargeValue } from "../commands/large-manifest.ts";
import type { StateStore } from "../state/state-store.ts";
import { Chunks } from "./chunks.ts";
import { Uploads } from "./uploads.ts";

type Handlers = {
  readonly [Type in LargeCommand["type"]]: (
    command: Extract<LargeCommand, { type: Type }>,
  ) => ResultOf<Type>;
};

/** The tables of large values in one shard, and the commands and queries that use them. */
export class LargeTables {
  readonly uploads: Uploads;
  readonly chunks: Chunks;
  readonly handlers: Handlers = {
    upload_begin: done((command) => this.uploads.begin(command)),
    upload_keep: (command) => ({ type: this.uploads.keep(command) ? "done" : "upload_lost" }),
    upload_abort: done((command) => this.uploads.abort(command)),
    upload_expire: done((command) => this.uploads.expire(command)),
    upload_forget: done((command) => this.uploads.forget(command)),
    chunk_put: done((command) => this.chunks.put(command)),
    chunk_delete: done((command) => this.chunks.delete(command)),
  };

  /** `manifestOf` returns the manifest in the record of a key. */
  constructor(store: StateStore, manifestOf: (key: Uint8Array) => LargeValue | undefined) {
    this.uploads = new Uploads(store, manifestOf);
    this.chunks = new Chunks(store);
  }

  query(query: LargeQuery): LargeAnswer {
    if (query.type === "chunk" && query.isProbe === true) {
      return { type: "chunk", bytes: this.chunks.has(query) ? new Uint8Array(0) : null };
    }
    return query.type === "upload"
      ? { type: "upload", stage: this.uploads.stageOf(query) }
      : { type: "chunk", bytes: this.chunks.get(query) };
  }
}
