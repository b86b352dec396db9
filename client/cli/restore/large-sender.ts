import { randomBytes } from "node:crypto";
import { type BackupRecord, blockOf } from "../../../storage/backup/records.ts";
import type { Document } from "../../wire.ts";

/** The requests of one pass over a backup. */
export interface Requests {
  /** Starts a request, and resolves when there is room for the next one. */
  readonly start: (body: Uint8Array) => Promise<void>;
  /** Resolves when no request is in flight. Rejects if one has failed. */
  readonly drain: () => Promise<void>;
  /** Sends a request whose keys do not count, and returns its answer. */
  readonly ask: (body: Uint8Array) => Promise<Document>;
}

/**
 * Sends the chunks of large values, unless the cluster does not need them. Each value gets a new
 * id, because the cluster may be deleting the chunks of its old one.
 */
export class LargeSender {
  readonly #requests: Requests;
  #id = "";
  #isNeeded = false;

  constructor(requests: Requests) {
    this.#requests = requests;
  }

  /** Sends a part of a large value. The parts must come in the order of the backup. */
  async send(record: Extract<BackupRecord, { type: "upload" | "chunk" }>): Promise<void> {
    if (record.type === "upload") {
      this.#id = randomBytes(record.large.id.length / 2).toString("hex");
      const answer = await this.#requests.ask(blockOf(this.#renamed(record)));
      this.#isNeeded = answer["written_keys"] === 1;
    } else if (this.#isNeeded) {
      await this.#requests.start(blockOf({ ...record, id: this.#id }));
    }
  }

  /** Waits until all chunks are stored. Returns the record that completes their value. */
  async complete<Key extends Extract<BackupRecord, { type: "key" }>>(record: Key): Promise<Key> {
    if (this.#isNeeded) {
      await this.#requests.drain();
    }
    return this.#id === "" ? record : this.#renamed(record);
  }

  #renamed<R extends Extract<BackupRecord, { type: "upload" | "key" }>>(record: R): R {
    return { ...record, large: { ...record.large, id: this.#id } };
  }
}
