import { Buffer } from "node:buffer";
import { crc32c } from "../disk/checksum.ts";
import {
  type Database,
  type DatabaseBatch,
  type KeyRange,
  pairsOf,
  type RecordPart,
  type SplitRecord,
} from "../disk/database.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { isValueRow } from "../disk/keys.ts";
import { PayloadAppender } from "./appender.ts";
import {
  dropReferences,
  type LiveRow,
  putReference,
  referenceKey,
  rowAt,
} from "./back-references.ts";
import { countLive, type FileTable } from "./file-table.ts";
import type { PayloadOrigins } from "./origins.ts";
import { type LargeRecord, PayloadBatch } from "./payload-batch.ts";
import type { Extent } from "./payload-files.ts";
import type { PayloadLimits } from "./payload-limits.ts";
import { PayloadTail } from "./payload-tail.ts";
import { ResolvingDatabase } from "./resolving-database.ts";
import { decodeStub, encodeStub, type Stub, tailOf } from "./stub.ts";

/** Number of recently used rows whose pointers are remembered. */
const recentRowsMax = 32 * 1024;

/** A row that the collector has read, with the bytes to which it points. */
export interface CollectedRow extends LiveRow {
  readonly bytes: Uint8Array;
}

/**
 * The state machine's database, with large values kept in payload files. Such a row is a "stub": it
 * points to the bytes that the Raft log has already written, or else to a newly appended copy.
 */
export class StatePayloads extends ResolvingDatabase {
  readonly appender: PayloadAppender;
  readonly #origins: PayloadOrigins;
  readonly #latch = new WriteLatch();
  /**
   * The payloads of recently used rows, by the hash of their key. A row is read before it is
   * replaced, so this map tells which bytes a write turns into garbage, without another read.
   */
  readonly #recent = new Map<number, Extent>();

  constructor(inner: Database, table: FileTable, origins: PayloadOrigins, limits: PayloadLimits) {
    super(inner, table, limits.payloadBytesMin);
    this.appender = new PayloadAppender(table, limits.fileBytesMax);
    this.#origins = origins;
  }

  batch(): DatabaseBatch {
    const replaced: Uint8Array[] = [];
    return new PayloadBatch(this.inner.batch(), {
      largeParts: (key, value, parts) => this.#largeParts(key, value, parts),
      changes: (key) => {
        if (this.#recent.size > 0 && this.#recent.has(crc32c(key))) {
          replaced.push(Buffer.from(key));
        }
      },
      write: (batch, records, sync) => this.#write(batch, records, replaced, sync),
    });
  }

  getHead(key: Uint8Array): Uint8Array | SplitRecord | undefined {
    const value = this.inner.getSync(key);
    const stub = value === undefined ? null : decodeStub(key, value);
    if (stub === null) {
      return value;
    }
    this.onStub(key, stub);
    const { rest } = stub;
    const pointer = tailOf(stub);
    // A damaged head is read with its value, so the seal reports it.
    return pointer === null
      ? this.resolve(stub)
      : { rest, tail: new PayloadTail(this.table, this.readNow, { key, rest }, pointer) };
  }

  suspect(key: Uint8Array): void {
    const value = this.inner.getSync(key);
    const stub = value === undefined ? null : decodeStub(key, value);
    stub?.pointers.forEach(({ file }) => this.table.suspects.add(file));
  }

  override async clear(range: KeyRange): Promise<void> {
    if (this.table.infos.size > 0) {
      for await (const [key, value] of pairsOf(this.inner, range)) {
        decodeStub(key, value)?.pointers.forEach((pointer) => this.#addLiveBytes(key, pointer, -1));
      }
    }
    await this.#latch.shared(() => this.inner.clear(range));
  }

  /** Includes the payloads of all states that lie entirely within the range. */
  override async sizeOf(range: KeyRange): Promise<number> {
    let size = await this.inner.sizeOf(range);
    const [gte, lt] = [latin1Of(range.gte), latin1Of(range.lt)];
    for (const { live } of this.table.infos.values()) {
      for (const [prefix, bytes] of live ?? []) {
        size += prefix >= gte && prefix < lt && !lt.startsWith(prefix) ? bytes : 0;
      }
    }
    return size;
  }

  /** Copies payloads to the current file, and repoints the rows that were not changed meanwhile. */
  async move(rows: readonly CollectedRow[]): Promise<void> {
    const moves = rows.map((row) => ({ ...this.appender.add(row.bytes), row }));
    await this.table.pinning(moves, async () => {
      await this.appender.flush();
      // No other write may come between the check of a row and its change.
      await this.#latch.exclusive(async () => {
        const batch = this.inner.batch();
        for (const { row, ...extent } of moves) {
          const now = rowAt(this.inner, row.key, row.pointer);
          if (now !== null) {
            const pointers = [{ ...extent, at: now.pointer.at }];
            // Checksum the bytes that the collector verified, not those that were just read again.
            const restCrc = crc32c(row.stub.rest);
            batch.put(row.key, encodeStub(row.key, { pointers, rest: now.stub.rest, restCrc }));
            putReference(batch, row.key, extent, row.bytes);
            // If damage loses this batch, the old reference shows that the row needs a lost file.
            batch.del(referenceKey(row.key, row.pointer));
            this.#addLiveBytes(row.key, row.pointer, -1);
            this.#addLiveBytes(row.key, extent, 1);
            if (this.#recent.has(crc32c(row.key))) {
              this.#remember(row.key, extent);
            }
          }
        }
        await batch.write(true);
      });
    });
  }

  /** Durably deletes the back references of a file to which no row points. */
  forget(file: number): Promise<void> {
    return dropReferences(this.inner, file, "all");
  }

  protected onStub(key: Uint8Array, { pointers }: Stub): void {
    pointers.forEach((pointer) => this.#remember(key, pointer));
  }

  #largeParts(
    key: Uint8Array,
    value: Uint8Array,
    parts: readonly RecordPart[],
  ): readonly RecordPart[] {
    if (value.length < this.partBytesMin || !isValueRow(key)) {
      return noParts;
    }
    const [part] = parts;
    return [part ?? { at: 0, bytes: Buffer.from(value) }];
  }

  async #write(
    batch: DatabaseBatch,
    records: readonly LargeRecord[],
    replaced: readonly Uint8Array[],
    sync: boolean,
  ): Promise<void> {
    this.table.checkUsable();
    let isAppended = false;
    const placed = records.flatMap(({ key, parts, rest }) =>
      parts.map(({ at, bytes }) => {
        const origin = this.#originOf(bytes);
        isAppended ||= origin === null;
        const extent = origin ?? this.appender.add(bytes);
        const pointers = [{ ...extent, at }];
        batch.put(key, encodeStub(key, { pointers, rest, restCrc: crc32c(rest) }));
        putReference(batch, key, extent, bytes);
        return { ...extent, key };
      }),
    );
    await this.table.pinning(placed, async () => {
      if (isAppended) {
        await this.appender.flush();
      }
      await this.#latch.shared(async () => {
        await batch.write(sync);
        placed.forEach(({ key }) => this.table.noteReplaced(this.#recent.get(crc32c(key))));
        replaced.forEach((key) => this.#release(key));
        for (const { key, ...extent } of placed) {
          this.#addLiveBytes(key, extent, 1);
          this.#remember(key, extent);
        }
      });
    });
  }

  /** Returns the place where the log has written these bytes, if a new row may point to it. */
  #originOf(bytes: Uint8Array): Extent | null {
    const extent = this.#origins.find(bytes);
    const info = extent === null ? undefined : this.table.infos.get(extent.file);
    return info === undefined || info.isRetiring ? null : extent;
  }

  #remember(key: Uint8Array, extent: Extent): void {
    const hash = crc32c(key);
    this.#recent.delete(hash);
    this.#recent.set(hash, extent);
    if (this.#recent.size > recentRowsMax) {
      // Evict in bulk, because each new Map iterator has to skip all deleted entries.
      const oldest = [...this.#recent.keys()].slice(0, recentRowsMax / 4);
      oldest.forEach((each) => this.#recent.delete(each));
    }
  }

  #release(key: Uint8Array): void {
    const hash = crc32c(key);
    const extent = this.#recent.get(hash);
    if (extent !== undefined) {
      this.#recent.delete(hash);
      this.#addLiveBytes(key, extent, -1);
    }
  }

  #addLiveBytes(key: Uint8Array, { file, length }: Extent, sign: 1 | -1): void {
    const live = this.table.infos.get(file)?.live ?? null;
    if (live !== null) {
      countLive(live, key, sign * length);
    }
  }
}

const noParts: readonly RecordPart[] = [];

/** A shared/exclusive lock: ordinary writes run concurrently, and the collector's run alone. */
class WriteLatch {
  readonly #running = new Set<Promise<void>>();
  /** Resolves when the exclusive write has ended. Null if there is none. */
  #closed: Promise<unknown> | null = null;

  /** Runs `write` at once, or after the exclusive write that waits or runs. */
  async shared(write: () => Promise<void>): Promise<void> {
    while (this.#closed !== null) {
      await this.#closed;
    }
    const running = write();
    this.#running.add(running);
    try {
      await running;
    } finally {
      this.#running.delete(running);
    }
  }

  /** Runs `write` when all other writes have ended. New writes wait for it. */
  async exclusive(write: () => Promise<void>): Promise<void> {
    while (this.#closed !== null) {
      await this.#closed;
    }
    const running = Promise.allSettled(this.#running).then(write);
    this.#closed = Promise.allSettled([running]).then(() => (this.#closed = null));
    await running;
  }
}
