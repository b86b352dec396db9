import { assert } from "../../cluster/assert.ts";
import type { SnapshotWriter } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { ShardId, SnapshotMetadata } from "../../cluster/types.ts";
import type { AppliedRecord } from "../log/applied-record.ts";
import { verifyRecord } from "../disk/checksum.ts";
import type { Database, DatabaseBatch } from "../disk/database.ts";
import { StateDigest } from "../disk/digest.ts";
import { StoreFailure } from "../disk/failure.ts";
import { FrameParser, type SnapshotFrame } from "./frame-parser.ts";
import {
  type Generation,
  generationPrefix,
  prefixRange,
  recordKind,
  stagingRungKey,
  statePrefix,
  statePrefixBytes,
} from "../disk/keys.ts";
import type { DatabaseLogStore } from "../log/database-log-store.ts";
import type { SnapshotHead } from "./format.ts";
import { decodeHead, decodeTrailer, frameType, metadataOf, recordsOf } from "./format.ts";
import { stagingMarker } from "../log/staging-ladder.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";

/**
 * Receives a snapshot as a new generation of the state. No record refers to this generation until
 * `install`. If the process ends before that, the next start deletes the received data.
 *
 * Every block is synced. A single sync at the end would not be enough, because LevelDB does not
 * sync a full log file when it starts the next one.
 */
export class SnapshotReceiver implements SnapshotWriter {
  readonly #database: Database;
  readonly #store: DatabaseLogStore;
  readonly #shard: ShardId;
  readonly #generation: Generation;
  readonly #parser = new FrameParser();
  readonly #digest = new StateDigest();
  #head: SnapshotHead | null = null;
  #records = 0;
  #rung = 0;
  #writing: Promise<void> = Promise.resolve();
  #phase: "receiving" | "trailed" | "finished" | "installed" | "aborted" = "receiving";

  constructor(database: Database, store: DatabaseLogStore, shard: ShardId) {
    this.#database = database;
    this.#store = store;
    this.#shard = shard;
    this.#generation = store.nextGeneration();
  }

  async write(chunk: Uint8Array): Promise<void> {
    assert(this.#phase !== "finished", "a finished snapshot takes no more chunks");
    try {
      for (const frame of this.#parser.push(chunk)) {
        if (this.#phase === "aborted") {
          throw new StoreFailure("closed", "the snapshot transfer was cancelled");
        }
        this.#writing = this.#take(frame);
        await this.#writing;
      }
    } catch (error) {
      throw this.#database.failure ?? refusal(error);
    }
  }

  async finish(): Promise<SnapshotMetadata> {
    if (this.#phase !== "trailed" || !this.#parser.isAtBoundary || this.#head === null) {
      throw new StoreFailure(
        "bad_snapshot",
        "the snapshot ended before its trailer; send it again",
      );
    }
    this.#phase = "finished";
    return metadataOf(this.#head.state);
  }

  async abort(): Promise<void> {
    if (this.#phase === "installed" || this.#phase === "aborted") {
      return;
    }
    this.#phase = "aborted";
    await this.#writing.catch(() => undefined);
    for (const kind of [recordKind.state, recordKind.stagingRung]) {
      this.#store.discard(prefixRange(generationPrefix(kind, this.#shard, this.#generation)));
    }
  }

  /** Makes the batch replace the shard's state with this one. Returns the new applied record. */
  install(batch: DatabaseTurnBatch): AppliedRecord {
    assert(this.#phase === "finished", "a snapshot is installed once, after it is finished");
    assert(this.#head !== null, "a finished snapshot has a header");
    this.#phase = "installed";
    const applied = { ...this.#head.state, generation: this.#generation };
    batch.put(...stagingMarker(this.#shard, this.#generation, this.#rung));
    batch.setApplied(this.#shard, applied);
    return applied;
  }

  async #take({ type, body }: SnapshotFrame): Promise<void> {
    if (this.#phase !== "receiving" || (type === frameType.header) !== (this.#head === null)) {
      throw new StoreFailure("bad_snapshot", "the parts of the snapshot are out of order");
    }
    switch (type) {
      case frameType.header:
        return this.#takeHead(body);
      case frameType.block:
        return this.#takeBlock(body);
      case frameType.trailer:
        return this.#takeTrailer(body);
    }
  }

  async #takeHead(body: Uint8Array): Promise<void> {
    const head = decodeHead(body);
    if (head.shard !== this.#shard) {
      throw new StoreFailure(
        "bad_snapshot",
        `this is a snapshot of shard ${head.shard}, not of ${this.#shard}`,
      );
    }
    this.#head = head;
    await this.#writeRung(this.#database.batch());
  }

  async #takeBlock(body: Uint8Array): Promise<void> {
    const batch = this.#database.batch();
    const prefix = statePrefix(this.#shard, this.#generation);
    for (const [tail, value] of recordsOf(body)) {
      verifyRecord(tail, value);
      this.#digest.add(value);
      const key = Buffer.allocUnsafe(statePrefixBytes + tail.length);
      key.set(prefix, 0);
      key.set(tail, statePrefixBytes);
      batch.put(key, value);
      this.#records++;
    }
    await this.#writeRung(batch);
  }

  async #takeTrailer(body: Uint8Array): Promise<void> {
    const { records } = decodeTrailer(body);
    if (records !== this.#records) {
      throw new StoreFailure(
        "bad_snapshot",
        `the snapshot holds ${this.#records} records, its trailer says ${records}`,
      );
    }
    if (!this.#digest.minus(new StateDigest(this.#head?.state.extra)).isZero) {
      throw new StoreFailure(
        "bad_snapshot",
        `the sender's rows of shard ${this.#shard} do not match its digest; see docs/damaged-disks.md#wrong-rows`,
      );
    }
    this.#phase = "trailed";
  }

  async #writeRung(batch: DatabaseBatch): Promise<void> {
    const previous = this.#rung;
    this.#rung++;
    batch.put(stagingRungKey(this.#shard, this.#generation, this.#rung), new Uint8Array(0));
    batch.del(stagingRungKey(this.#shard, this.#generation, previous));
    await batch.write(true);
  }
}

/** Converts `corrupt` to `bad_snapshot`, because the received data is damaged, not this store. */
function refusal(error: unknown): unknown {
  return error instanceof StoreFailure && error.code === "corrupt"
    ? new StoreFailure("bad_snapshot", `the snapshot cannot be used: ${error.message}`, error)
    : error;
}
