import { type Database, type DatabaseBatch, pairsOf } from "../disk/database.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { journalRange } from "../disk/keys.ts";
import { PayloadAppender } from "./appender.ts";
import type { PayloadFileInfo, FileTable } from "./file-table.ts";
import type { PayloadOrigins } from "./origins.ts";
import { type BatchRules, type LargeRecord, PayloadBatch } from "./payload-batch.ts";
import type { PayloadLimits } from "./payload-limits.ts";
import { ResolvingDatabase } from "./resolving-database.ts";
import { decodeStub, encodeStub } from "./stub.ts";

/** The database of the log. It stores the large entries of a turn in payload files. */
export class LogPayloads extends ResolvingDatabase {
  readonly appender: PayloadAppender;
  /** Size of all records that were put so far. Its growth shows that clients write. */
  writtenBytes = 0;
  readonly #origins: PayloadOrigins;
  readonly #rules: BatchRules;
  #isIndexed: boolean;

  constructor(inner: Database, table: FileTable, origins: PayloadOrigins, limits: PayloadLimits) {
    super(inner, table, limits.payloadBytesMin);
    this.appender = new PayloadAppender(table, limits.fileBytesMax);
    this.#origins = origins;
    this.#isIndexed = table.infos.size === 0;
    this.#rules = {
      largeParts: (_key, value, parts) => {
        this.writtenBytes += value.length;
        const large = parts.filter(({ bytes }) => bytes.length >= limits.payloadBytesMin);
        const turnBytes = large.reduce((sum, { bytes }) => sum + bytes.length, 0);
        return turnBytes >= limits.turnBytesMin ? large : [];
      },
      changes: () => {},
      write: (batch, records, sync) => this.#write(batch, records, sync),
    };
  }

  batch(): DatabaseBatch {
    return new PayloadBatch(this.inner.batch(), this.#rules);
  }

  protected onStub(): void {
    // The keys of the log tell which files it needs, so nothing is counted.
  }

  /** Resolves to whether a turn that is still stored may point to the file. */
  async needs(info: PayloadFileInfo): Promise<boolean> {
    await this.#index();
    if (info.logKeys === null) {
      return false;
    }
    const range = { gte: info.logKeys.first, lt: keyAfter(info.logKeys.last) };
    const iterator = this.inner.iterate(range, { keysOnly: true });
    return (await iterator.next(1).finally(() => iterator.close())).length > 0;
  }

  /** Finds the pointers that earlier processes have written. Reads the log once. */
  async #index(): Promise<void> {
    if (this.#isIndexed) {
      return;
    }
    for await (const [key, value] of pairsOf(this.inner, journalRange)) {
      for (const { file } of decodeStub(key, value)?.pointers ?? []) {
        this.table.infos.get(file)?.noteLogKey(key);
      }
    }
    this.#isIndexed = true;
  }

  async #write(
    batch: DatabaseBatch,
    records: readonly LargeRecord[],
    sync: boolean,
  ): Promise<void> {
    this.table.checkUsable();
    if (records.length === 0) {
      return batch.write(sync);
    }
    const placed = records.flatMap(({ key, parts, rest }) => {
      const added = parts.map(({ at, bytes }) => ({ key, bytes, at, ...this.appender.add(bytes) }));
      batch.put(key, encodeStub(key, { pointers: added, rest }));
      return added;
    });
    placed.forEach(({ file, key }) => this.table.infos.get(file)?.noteLogKey(key));
    await this.table.pinning(placed, async () => {
      await this.appender.flush();
      placed.forEach(({ bytes, file, offset, length }) =>
        this.#origins.add(bytes, { file, offset, length }),
      );
      await batch.write(sync);
    });
  }
}
