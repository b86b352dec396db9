import type { SnapshotReader } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { ShardId, SnapshotMetadata } from "../../cluster/types.ts";
import { type AppliedRecord, decodeAppliedRecord } from "../log/applied-record.ts";
import { openRow } from "../disk/sealed-row.ts";
import type { Database, DatabaseIterator, DatabasePair } from "../disk/database.ts";
import { StateDigest } from "../disk/digest.ts";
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
 * Returns a reader of a shard's durable state as it is now. Turns can be written in the meantime.
 * It verifies each record, and all of them against the digest. A fault ends the stream with
 * StoreFailure `corrupt`, so it never spreads to other replicas.
 *
 * @param onMismatch called with the digest of the records minus the stored one, unless that is zero
 */
export function createSnapshotReader(
  database: Database,
  shard: ShardId,
  onMismatch: (difference: StateDigest) => void = () => {},
): SnapshotReader {
  const bytes = database.getSync(appliedKey(shard));
  if (bytes === undefined) {
    throw new StoreFailure("corrupt", `shard ${shard} has no applied record`);
  }
  // No write takes effect within a synchronous step.
  const applied = decodeAppliedRecord(shard, bytes);
  const range = prefixRange(statePrefix(shard, applied.generation));
  const iterator = database.iterate(range, { isLasting: true });
  return new StateSnapshot({ database, iterator, shard, applied, onMismatch });
}

/** The state that a reader returns. */
interface Source {
  readonly database: Database;
  /** Has the records of the state at the applied index. */
  readonly iterator: DatabaseIterator;
  readonly shard: ShardId;
  readonly applied: AppliedRecord;
  readonly onMismatch: (difference: StateDigest) => void;
}

/** The end of a block, at which reading can continue without reading the records before it. */
interface Mark {
  readonly bytes: number;
  readonly records: number;
  readonly crc: number;
  /** The encoded digest of these records. */
  readonly digest: Uint8Array;
  readonly lastKey: Uint8Array;
}

/** Distance and number of the marks. They cover more than a broken connection can lose. */
const markBytes = 512 * 1024;
const marksMax = 128;

class StateSnapshot implements SnapshotReader {
  readonly metadata: SnapshotMetadata;
  readonly #source: Source;
  #marks: readonly Mark[] = [];
  /** Number of readings that have begun. They share the iterator, so only the last may go on. */
  #readings = 0;
  /** Resolves when the iterator has no step in progress. */
  #idle: Promise<unknown> = Promise.resolve();

  constructor(source: Source) {
    this.metadata = metadataOf(source.applied);
    this.#source = source;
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
    this.#readings += 1;
    await this.#idle;
    await this.#source.iterator.close();
  }

  /** Returns the data after a mark, or all data. The frames are the same each time. */
  async *#frames(mark: Mark | null): AsyncGenerator<Uint8Array> {
    const { database, shard, applied, onMismatch } = this.#source;
    const head = encodeHead({ shard, state: applied });
    let { frame, crc } = encodeFrame(frameType.header, head, 0);
    if (mark === null) {
      yield encodePreamble();
      yield frame;
    }
    let bytes = mark?.bytes ?? preambleBytes + frame.length;
    let records = mark?.records ?? 0;
    crc = mark?.crc ?? crc;
    const digest = new StateDigest(mark?.digest);

    const block = new BlockBuilder();
    for await (const pairs of this.#steps(mark?.lastKey ?? null)) {
      for (const [key, value] of pairs) {
        openRow(database, key, value);
        digest.add(value);
        block.add(key, value);
        records++;
        if (block.isFull) {
          ({ frame, crc } = block.finish(crc));
          bytes += frame.length;
          this.#mark({ bytes, records, crc, digest: digest.encode(), lastKey: key });
          yield frame;
        }
      }
    }
    const difference = digest.minus(new StateDigest(applied.extra));
    if (!difference.isZero) {
      onMismatch(difference);
      throw new StoreFailure("corrupt", `the rows of shard ${shard} do not match its digest`);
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

  /** Returns the records of the state after `lastKey`, or all. It reads one step ahead. */
  async *#steps(lastKey: Uint8Array | null): AsyncGenerator<readonly DatabasePair[]> {
    const { iterator, shard, applied } = this.#source;
    const reading = ++this.#readings;
    const checkIsLast = (): void => {
      if (reading !== this.#readings) {
        throw new StoreFailure("closed", "the snapshot was closed, or is being read again");
      }
    };
    const step = (): Promise<readonly DatabasePair[]> => {
      checkIsLast();
      const pairs = iterator.next(pairsPerStep);
      // The caller gets the error when it awaits the promise.
      this.#idle = pairs.catch(() => null);
      return pairs;
    };
    await this.#idle;
    checkIsLast();
    if (reading > 1) {
      const { gte, lt } = prefixRange(statePrefix(shard, applied.generation));
      iterator.seek({ gte: lastKey ?? gte, lt });
    }
    let pairs = await step();
    for (let skipped = lastKey === null ? 0 : 1; pairs.length > 0; skipped = 0) {
      const next = step();
      yield pairs.slice(skipped);
      pairs = await next;
    }
  }
}

/** Number of records per read. Requests wait while the event loop handles them. */
const pairsPerStep = 250;
