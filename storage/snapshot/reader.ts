import type { SnapshotReader } from "../../cluster/multiraft/state-machine.ts";
import type { ShardId, SnapshotMetadata } from "../../cluster/types.ts";
import type { AppliedRecord } from "../log/applied-record.ts";
import { decodeAppliedRecord } from "../log/applied-record.ts";
import { openRow } from "../disk/sealed-row.ts";
import type { Database, DatabasePair, DatabaseSnapshot } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { appliedKey, prefixRange, statePrefix } from "../disk/keys.ts";
import {
  BlockBuilder,
  encodeFrame,
  encodeHead,
  encodePreamble,
  encodeTrailer,
  frameType,
  metadataOf,
  preambleBytes,
} from "./format.ts";

/**
 * Returns a reader of a shard's durable state as it is now. Turns can be written in the meantime,
 * because the reader uses a LevelDB snapshot. It verifies each record. A damaged record ends the
 * stream with StoreFailure `corrupt`, so damage never spreads to other replicas.
 */
export function createSnapshotReader(database: Database, shard: ShardId): SnapshotReader {
  // A turn may be written between two reads. So the applied record is read from the same LevelDB
  // snapshot as the rest of the state.
  const snapshot = database.snapshot();
  try {
    const bytes = database.getSync(appliedKey(shard), snapshot);
    if (bytes === undefined) {
      throw new StoreFailure("corrupt", `shard ${shard} has no applied record`);
    }
    return new StateSnapshot(database, snapshot, shard, decodeAppliedRecord(shard, bytes));
  } catch (error) {
    snapshot.close().catch(() => undefined);
    throw error;
  }
}

/** The end of a block, at which reading can continue without reading the records before it. */
interface Mark {
  readonly bytes: number;
  readonly records: number;
  readonly crc: number;
  readonly nextKey: Uint8Array;
}

/** Distance and number of the marks. They cover more than a broken connection can lose. */
const markBytes = 512 * 1024;
const marksMax = 128;

class StateSnapshot implements SnapshotReader {
  readonly metadata: SnapshotMetadata;
  readonly #database: Database;
  readonly #snapshot: DatabaseSnapshot;
  readonly #shard: ShardId;
  readonly #applied: AppliedRecord;
  #marks: readonly Mark[] = [];

  constructor(
    database: Database,
    snapshot: DatabaseSnapshot,
    shard: ShardId,
    applied: AppliedRecord,
  ) {
    this.metadata = metadataOf(applied);
    this.#database = database;
    this.#snapshot = snapshot;
    this.#shard = shard;
    this.#applied = applied;
  }

  async *chunks(chunkBytesMax: number, offset = 0): AsyncGenerator<Uint8Array> {
    const mark = this.#marks.findLast(({ bytes }) => bytes <= offset) ?? null;
    let skipped = offset - (mark?.bytes ?? 0);
    for await (const frame of this.#frames(mark)) {
      for (let start = skipped; start < frame.length; start += chunkBytesMax) {
        yield frame.subarray(start, Math.min(start + chunkBytesMax, frame.length));
      }
      skipped = Math.max(0, skipped - frame.length);
    }
  }

  async close(): Promise<void> {
    await this.#snapshot.close();
  }

  /** Returns the data after a mark, or all data. The frames are the same each time. */
  async *#frames(mark: Mark | null): AsyncGenerator<Uint8Array> {
    const head = encodeHead({ shard: this.#shard, state: this.#applied });
    let { frame, crc } = encodeFrame(frameType.header, head, 0);
    if (mark === null) {
      yield encodePreamble();
      yield frame;
    }
    let bytes = mark?.bytes ?? preambleBytes + frame.length;
    let records = mark?.records ?? 0;
    crc = mark?.crc ?? crc;

    const block = new BlockBuilder();
    for await (const pairs of this.#steps(mark?.nextKey)) {
      for (const [key, value] of pairs) {
        openRow(this.#database, key, value);
        block.add(key, value);
        records++;
        if (block.isFull) {
          ({ frame, crc } = block.finish(crc));
          bytes += frame.length;
          this.#mark({ bytes, records, crc, nextKey: Buffer.concat([key, new Uint8Array(1)]) });
          yield frame;
        }
      }
    }
    if (!block.isEmpty) {
      ({ frame, crc } = block.finish(crc));
      yield frame;
    }
    yield encodeFrame(frameType.trailer, encodeTrailer({ records }), crc).frame;
  }

  #mark(mark: Mark): void {
    if (mark.bytes >= (this.#marks.at(-1)?.bytes ?? 0) + markBytes) {
      this.#marks = [...this.#marks.slice(1 - marksMax), mark];
    }
  }

  /**
   * Returns the records of the state from `firstKey` on. While the caller handles some records,
   * another thread reads the next records.
   */
  async *#steps(firstKey?: Uint8Array): AsyncGenerator<readonly DatabasePair[]> {
    const { gte, lt } = prefixRange(statePrefix(this.#shard, this.#applied.generation));
    const range = { gte: firstKey ?? gte, lt };
    const iterator = this.#database.iterate(range, { snapshot: this.#snapshot });
    const step = (): Promise<readonly DatabasePair[]> => {
      const pairs = iterator.next(pairsPerStep);
      // The caller gets the error when it awaits the promise. This handler only prevents an
      // unhandled rejection before that.
      pairs.catch(() => undefined);
      return pairs;
    };
    let next = step();
    try {
      for (let pairs = await next; pairs.length > 0; pairs = await next) {
        next = step();
        yield pairs;
      }
    } finally {
      await next.catch(() => undefined);
      await iterator.close();
    }
  }
}

/** Number of records per read. Requests wait while the event loop handles them. */
const pairsPerStep = 250;
