import { decodeWith } from "../codec/wire-codec.ts";
import type {
  UploadAbortCommand,
  UploadBeginCommand,
  UploadExpireCommand,
  UploadKeepCommand,
  UploadName,
  UploadStage,
} from "../commands/large-commands.ts";
import { chunksOf, type LargeValue } from "../commands/large-manifest.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { uploadOfRow, type UploadRow, uploadRowField, uploadRowKey } from "./rows.ts";

/** An upload that has a row. */
export type ListedUpload = UploadName & UploadRow;

/**
 * The uploads whose home is this shard, from their beginning until their chunks are deleted. This
 * table knows no time: the shard's leader decides when an upload has expired.
 */
export class Uploads {
  readonly #store: StateStore;
  readonly #manifestOf: (key: Uint8Array) => LargeValue | undefined;
  #writes = 0;

  /** `manifestOf` returns the manifest in the record of a key. */
  constructor(store: StateStore, manifestOf: (key: Uint8Array) => LargeValue | undefined) {
    this.#store = store;
    this.#manifestOf = manifestOf;
  }

  /** Grows when a command writes a row, so that an empty table need not be read again. */
  get writes(): number {
    return this.#writes;
  }

  stageOf(name: UploadName): UploadStage {
    const stage = this.#get(name)?.stage;
    return stage ?? (this.#manifestOf(name.key)?.id === name.id ? "live" : "unknown");
  }

  /** Returns whether a put may store this manifest. */
  admits(key: Uint8Array, large: LargeValue): boolean {
    return this.#get({ key, id: large.id })?.stage === "open";
  }

  /** Follows a change of a key's record. The same manifest can be written again. */
  replaced(key: Uint8Array, previous: LargeValue | undefined, next: LargeValue | undefined): void {
    if (previous?.id === next?.id) {
      return;
    }
    if (previous !== undefined) {
      const row: UploadRow = { stage: "retired", chunks: chunksOf(previous), renewals: 0 };
      this.#set({ key, id: previous.id }, row);
    }
    if (next !== undefined) {
      this.#delete({ key, id: next.id });
    }
  }

  begin(command: Omit<UploadBeginCommand, "type">): void {
    if (this.stageOf(command) === "unknown") {
      this.#set(command, { stage: "open", chunks: command.chunks, renewals: 0 });
    }
  }

  /** Returns false if the upload is neither open nor retired. */
  keep(command: UploadKeepCommand): boolean {
    const row = this.#get(command);
    if (row === null || row.stage === "garbage") {
      return false;
    }
    const chunks = Math.max(row.chunks, command.chunks);
    this.#set(command, { stage: row.stage, chunks, renewals: row.renewals + 1 });
    return true;
  }

  abort(command: UploadAbortCommand): void {
    if (this.#get(command)?.stage === "open") {
      this.#set(command, { stage: "garbage", chunks: command.chunks, renewals: 0 });
    }
  }

  expire(command: UploadExpireCommand): void {
    const row = this.#get(command);
    if (row?.stage === command.stage && row.renewals === command.renewals) {
      this.#set(command, { ...row, stage: "garbage" });
    }
  }

  forget(name: UploadName): void {
    if (this.#get(name)?.stage === "garbage") {
      this.#delete(name);
    }
  }

  /** Returns the first uploads that have a row, at most about `count`. */
  async list(count: number): Promise<readonly ListedUpload[]> {
    const scan = this.#store.scan(stateTable.uploads, new Uint8Array(0), null);
    const uploads: ListedUpload[] = [];
    try {
      while (uploads.length < count) {
        const rows = await scan.next(count);
        if (rows.length === 0) {
          break;
        }
        for (const { key, body } of rows) {
          uploads.push({ ...uploadOfRow(key), ...decodeWith(uploadRowField.read, body) });
        }
      }
      return uploads;
    } finally {
      await scan.close();
    }
  }

  #get(name: UploadName): UploadRow | null {
    return this.#store.read(stateTable.uploads, uploadRowKey(name), uploadRowField.read);
  }

  #set(name: UploadName, row: UploadRow): void {
    this.#writes += 1;
    const found = this.#store.find(stateTable.uploads, uploadRowKey(name));
    this.#store.put(found, uploadRowField.write, row);
  }

  #delete(name: UploadName): void {
    this.#store.delete(this.#store.find(stateTable.uploads, uploadRowKey(name)));
  }
}
