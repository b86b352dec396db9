import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  DatabasePair,
  IterateOptions,
  KeyRange,
} from "../disk/database.ts";
import type { FileTable } from "./file-table.ts";
import type { FileRead } from "./payload-files.ts";
import { decodeStub, expandStub, type Stub, tailOf } from "./stub.ts";

/** An iterator reads payloads of at least this size on the thread pool. */
const threadBytesMin = 16 * 1024;

type ReadAll = (reads: readonly FileRead[]) => Promise<void>;

/**
 * A Database that resolves stubs (records with pointers into payload files), so that readers get
 * whole records. Open iterators keep their files from being deleted. Subclasses do the writing.
 */
export abstract class ResolvingDatabase implements Database {
  /** The database with the stubs. */
  readonly inner: Database;
  readonly partBytesMin: number;
  readonly readAhead: Database["readAhead"];
  protected readonly table: FileTable;

  constructor(inner: Database, table: FileTable, partBytesMin: number) {
    this.partBytesMin = partBytesMin;
    this.inner = inner;
    this.table = table;
    this.readAhead = payloadsAhead(inner, table);
  }

  abstract batch(): DatabaseBatch;

  /** Called when a stub was read by its key. */
  protected abstract onStub(key: Uint8Array, stub: Stub): void;

  get failure(): Error | null {
    return this.inner.failure ?? this.table.failure;
  }

  get lost(): Database["lost"] {
    return this.inner.lost;
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    const value = this.inner.getSync(key);
    const stub = value === undefined ? null : decodeStub(key, value);
    if (stub === null) {
      return value;
    }
    this.onStub(key, stub);
    return this.resolve(stub);
  }

  lacks(key: Uint8Array): boolean {
    return this.inner.lacks?.(key) ?? false;
  }

  /** Returns the whole record of a stub. */
  protected resolve(stub: Stub): Uint8Array {
    const { record, reads } = expandStub(stub);
    reads.forEach(this.readNow);
    return record;
  }

  protected readonly readNow = (read: FileRead): void => {
    const { readAhead } = this.inner;
    const startedMs = readAhead === undefined ? 0 : performance.now();
    try {
      if (this.table.files.readSync(read) !== null) {
        this.table.suspects.add(read.file);
      }
    } catch (error) {
      throw this.table.fail(error);
    }
    readAhead?.blocked?.(performance.now() - startedMs);
  };

  /** Reads small, probably cached payloads synchronously. The thread pool costs ten times more. */
  async #read(reads: readonly FileRead[]): Promise<void> {
    const later: FileRead[] = [];
    for (const read of reads) {
      if (read.target.length < threadBytesMin && this.inner.readAhead?.isCold === false) {
        this.readNow(read);
      } else {
        later.push(read);
      }
    }
    if (later.length > 0) {
      const faults = await this.table.files.read(later).catch((error: unknown) => {
        throw this.table.fail(error);
      });
      faults.forEach(({ file }) => this.table.suspects.add(file));
    }
  }

  iterate(range: KeyRange, options: IterateOptions = {}): DatabaseIterator {
    const inner = this.inner.iterate(range, options);
    const read = (reads: readonly FileRead[]): Promise<void> => this.#read(reads);
    return options.keysOnly === true
      ? inner
      : new ResolvingIterator(inner, read, this.table.openView(), options);
  }

  clear(range: KeyRange): Promise<void> {
    return this.inner.clear(range);
  }

  sizeOf(range: KeyRange): Promise<number> {
    return this.inner.sizeOf(range);
  }

  close(): Promise<void> {
    return this.inner.close();
  }
}

/** Maximum size of the payloads that one call reads ahead. */
const aheadBytesMax = 16 * 1024 * 1024;
const pieceBytes = 256 * 1024;
/** A scratch buffer for read-ahead, whose only purpose is to fill the page cache. */
const scratch = new Uint8Array(pieceBytes);

/** Returns the `readAhead` of a database with stubs. It also reads the payloads of the keys. */
function payloadsAhead(inner: Database, table: FileTable): Database["readAhead"] {
  const { readAhead } = inner;
  return (
    readAhead && {
      get isCold(): boolean {
        return readAhead.isCold;
      },
      load: async (keys, heads) => {
        const isLoaded = await readAhead.load(keys);
        try {
          const hasPayloads = isLoaded && table.infos.size > 0;
          await table.files.read(hasPayloads ? readsOf(inner, keys, heads) : []);
        } catch {
          // The read that follows meets the same error, and reports it.
        }
        return isLoaded;
      },
    }
  );
}

function readsOf(
  inner: Database,
  keys: readonly Uint8Array[],
  heads?: ReadonlySet<Uint8Array>,
): readonly FileRead[] {
  const reads: FileRead[] = [];
  let bytes = 0;
  for (const key of keys) {
    const value = bytes < aheadBytesMax ? inner.getSync(key) : undefined;
    const stub = value === undefined ? null : decodeStub(key, value);
    if (stub === null || (heads?.has(key) === true && tailOf(stub) !== null)) {
      continue;
    }
    for (const { file, offset, length } of stub.pointers) {
      bytes += length;
      for (let done = 0; done < length; done += pieceBytes) {
        reads.push({ file, offset: offset + done, target: scratch.subarray(0, length - done) });
      }
    }
  }
  return reads;
}

/** One call of an iterator's `next` stops once its resolved records reach this size. */
const stepBytesMax = 1024 * 1024;

class ResolvingIterator implements DatabaseIterator {
  readonly #inner: DatabaseIterator;
  readonly #read: ReadAll;
  readonly #options: IterateOptions;
  readonly #endView: () => void;
  /** Pairs that were read from the database, but did not fit into the last step. */
  #left: readonly DatabasePair[] = [];
  #step: Promise<unknown> | null = null;

  constructor(
    inner: DatabaseIterator,
    read: ReadAll,
    endView: () => void,
    options: IterateOptions,
  ) {
    this.#options = options;
    this.#inner = inner;
    this.#read = read;
    this.#endView = endView;
  }

  next(count: number): Promise<readonly DatabasePair[]> {
    const step = this.#next(count);
    this.#step = step;
    return step;
  }

  seek(part: KeyRange): void {
    this.#left = [];
    this.#inner.seek(part);
  }

  lengthOf([key, value]: DatabasePair): number {
    const stub = decodeStub(key, value);
    return (
      stub?.pointers.reduce((sum, { length }) => sum + length, stub.rest.length) ?? value.length
    );
  }

  async #next(count: number): Promise<readonly DatabasePair[]> {
    const stored = this.#left.length > 0 ? this.#left : await this.#inner.next(count);
    const pairs: DatabasePair[] = [];
    const reads: FileRead[] = [];
    let bytes = 0;
    for (const pair of stored) {
      if (bytes >= stepBytesMax || pairs.length >= count) {
        break;
      }
      const stub = decodeStub(pair[0], pair[1]);
      const tail = stub !== null && this.#options.headsOnly === true ? tailOf(stub) : null;
      if (stub === null || this.#options.needsValue?.(pair[0]) === false) {
        pairs.push(pair);
      } else if (tail !== null) {
        pairs.push(Object.assign([pair[0], stub.rest] as const, { tailBytes: tail.length }));
      } else {
        const expanded = expandStub(stub);
        pairs.push([pair[0], expanded.record]);
        reads.push(...expanded.reads);
        bytes += expanded.record.length;
      }
    }
    this.#left = stored.slice(pairs.length);
    if (reads.length > 0) {
      await this.#read(reads);
    }
    return pairs;
  }

  async close(): Promise<void> {
    // A step in progress still needs the files.
    await Promise.allSettled([this.#step]);
    this.#left = [];
    await this.#inner.close().finally(this.#endView);
  }
}
