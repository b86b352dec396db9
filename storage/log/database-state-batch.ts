import { assert } from "../../cluster/assert.ts";
import type { StateBatch } from "../../cluster/multiraft/interfaces/store.ts";
import type { ShardId } from "../../cluster/types.ts";
import type { DatabaseBatch, RecordPart } from "../disk/database.ts";
import { appliedKey, type Generation } from "../disk/keys.ts";
import { type AppliedRecord, encodeAppliedRecord } from "./applied-record.ts";
import type { ShardHead } from "./shard-head.ts";

/** The replicas as the newest turn has left them, and the function that writes a batch. */
export interface StateContext {
  readonly heads: ReadonlyMap<ShardId, ShardHead>;
  readonly stateGenerations: ReadonlyMap<ShardId, Generation>;
  writeState(batch: DatabaseBatch): Promise<void>;
}

/** A batch to which state machines add their changes. */
export interface StateRecords extends StateBatch {
  /** Writes one record of the state. See `DatabaseBatch.put`. */
  put(key: Uint8Array, value: Uint8Array): void;
  /** See `DatabaseBatch.putSplit`. */
  putSplit(key: Uint8Array, rest: Uint8Array, part: RecordPart): void;
  del(key: Uint8Array): void;
  setApplied(shard: ShardId, record: AppliedRecord): void;
}

/** The effects of applied entries, for any number of shards. They are written beside the turns. */
export class DatabaseStateBatch implements StateRecords {
  readonly #host: StateContext;
  readonly #batch: DatabaseBatch;

  constructor(host: StateContext, batch: DatabaseBatch) {
    this.#host = host;
    this.#batch = batch;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#batch.put(key, value);
  }

  putSplit(key: Uint8Array, rest: Uint8Array, part: RecordPart): void {
    assert(this.#batch.putSplit !== undefined, "only a database with parts gets split rows");
    this.#batch.putSplit(key, rest, part);
  }

  del(key: Uint8Array): void {
    this.#batch.del(key);
  }

  setApplied(shard: ShardId, record: AppliedRecord): void {
    const { heads, stateGenerations } = this.#host;
    assert(
      record.generation === stateGenerations.get(shard),
      `only a turn can replace the state of shard ${shard}`,
    );
    assert(
      record.index <= (heads.get(shard)?.lastIndex ?? 0),
      `the state of shard ${shard} is ahead of its log`,
    );
    this.#batch.put(appliedKey(shard), encodeAppliedRecord(shard, record));
  }

  write(): Promise<void> {
    return this.#host.writeState(this.#batch);
  }
}
