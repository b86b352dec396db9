import type { Extent, PayloadFiles } from "./payload-files.ts";
import { StoreFailure, storeFailure } from "../disk/failure.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { statePrefixBytes } from "../disk/keys.ts";

/** A payload that somebody may still read, although perhaps no row points to it. */
export interface HeldPayload {
  readonly extent: Extent;
  /** Receives the bytes before their file is deleted. */
  rescued: Uint8Array | null;
}

/** What this process knows about one payload file. */
export class PayloadFileInfo {
  readonly number: number;
  bytes: number;
  /** Whether an appender may still add bytes. */
  isOpen: boolean;
  /** Whether the collector is emptying the file. New rows must not point to it. */
  isRetiring = false;
  /** Number of pointers to the file in batches that are being written. */
  pins = 0;
  readonly held = new Set<HeldPayload>();
  /** The lowest and the highest key of the log that point to the file, or null. */
  logKeys: { readonly first: Uint8Array; readonly last: Uint8Array } | null = null;
  /**
   * Estimated bytes to which rows point, by the prefix of their state. Null if they have not been
   * counted yet. The estimate chooses files to collect, but never justifies a deletion.
   */
  live: Map<string, number> | null;
  /** Whether `live` leaves out the garbage of earlier processes. */
  isCounted: boolean;
  /** Estimated bytes of the garbage whose rows have got another payload, and were not deleted. */
  replacedBytes = 0;

  constructor(number: number, bytes: number, isNew: boolean) {
    this.number = number;
    this.bytes = bytes;
    this.isOpen = isNew;
    this.isCounted = isNew;
    this.live = isNew ? new Map() : null;
  }

  /** The sum of `live`. A file that has not been counted is assumed to be all live. */
  get liveBytes(): number {
    let sum = 0;
    this.live?.forEach((bytes) => (sum += bytes));
    return this.live === null ? this.bytes : Math.min(this.bytes, sum);
  }

  /** Records that the log points to the file under `key`, which must not change afterwards. */
  noteLogKey(key: Uint8Array): void {
    const { first = key, last = key } = this.logKeys ?? {};
    this.logKeys = {
      first: Buffer.compare(key, first) < 0 ? key : first,
      last: Buffer.compare(key, last) > 0 ? key : last,
    };
  }
}

/** Adds the bytes of a row, or subtracts them if they are negative. */
export function countLive(live: Map<string, number>, rowKey: Uint8Array, bytes: number): void {
  const prefix = latin1Of(rowKey.subarray(0, statePrefixBytes));
  live.set(prefix, Math.max(0, (live.get(prefix) ?? 0) + bytes));
}

/** The payload files of a node, their readers, and the failure that has stopped them. */
export class FileTable {
  readonly files: PayloadFiles;
  readonly infos = new Map<number, PayloadFileInfo>();
  /** The files in which a reader has met damage since their last verification. */
  readonly suspects = new Set<number>();
  #lastNumber = 0;
  #failure: StoreFailure | null = null;
  #lastView = 0;
  /** The open iterators, each with the number of the newest file that it can see. */
  readonly #views = new Map<number, number>();

  constructor(files: PayloadFiles) {
    this.files = files;
    for (const [number, bytes] of files.found) {
      this.infos.set(number, new PayloadFileInfo(number, bytes, false));
      this.#lastNumber = Math.max(this.#lastNumber, number);
    }
  }

  /** Adds a file that is about to be created. */
  add(): PayloadFileInfo {
    this.#lastNumber += 1;
    const info = new PayloadFileInfo(this.#lastNumber, 0, true);
    this.infos.set(info.number, info);
    return info;
  }

  /** Adds a file to which records point, if it is missing. No new file gets its number. */
  expect(number: number): void {
    if (!this.infos.has(number)) {
      this.infos.set(number, new PayloadFileInfo(number, 0, false));
      this.#lastNumber = Math.max(this.#lastNumber, number);
    }
  }

  /** Deletes a file to which no row points. Its held payloads move to memory first. */
  async remove(info: PayloadFileInfo): Promise<void> {
    const reads = [...info.held].map((held) => {
      const { file, offset, length } = held.extent;
      return { held, file, offset, target: Buffer.allocUnsafeSlow(length) };
    });
    if (reads.length > 0) {
      await this.files.read(reads);
      reads.forEach(({ held, target }) => (held.rescued = target));
      this.checkUsable();
    }
    await this.files.remove(info.number);
    this.infos.delete(info.number);
  }

  /** Counts the old payload of a row as replaced, if the row had one. */
  noteReplaced(extent: Extent | undefined): void {
    const info = extent && this.infos.get(extent.file);
    if (extent !== undefined && info !== undefined) {
      info.replacedBytes += extent.length;
    }
  }

  /** Keeps the collector away from the files of these extents while `write` stores pointers. */
  async pinning(extents: readonly Extent[], write: () => Promise<void>): Promise<void> {
    const infos = extents.flatMap(({ file }) => this.infos.get(file) ?? []);
    infos.forEach((info) => (info.pins += 1));
    try {
      await write();
    } finally {
      infos.forEach((info) => (info.pins -= 1));
    }
  }

  get failure(): StoreFailure | null {
    return this.#failure;
  }

  /** Stops all later writes, and returns the first failure. */
  fail(error: unknown): StoreFailure {
    this.#failure ??= storeFailure("writing a payload file", error);
    return this.#failure;
  }

  /** Stops all later writes, unless a failure has already stopped them. */
  stop(): void {
    this.fail(new StoreFailure("closed", "the store is closed"));
  }

  /** Throws if writes are stopped. */
  checkUsable(): void {
    if (this.#failure !== null) {
      throw this.#failure;
    }
  }

  /** Registers a reader that sees the records as they are now. The result ends the registration. */
  openView(): () => void {
    this.#lastView += 1;
    const view = this.#lastView;
    this.#views.set(view, this.#lastNumber);
    return () => void this.#views.delete(view);
  }

  /**
   * Returns a function that tells whether all readers have been closed that are open now and may
   * read the file. A reader has no pointer to a file that was begun after it.
   */
  watchViews(file: number): () => boolean {
    const last = this.#lastView;
    return () => ![...this.#views].some(([view, newest]) => view <= last && newest >= file);
  }
}
