import type { SnapshotReader } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { LogIndex, Revision, ShardId } from "../../cluster/types.ts";
import type { Database } from "../disk/database.ts";
import type { DatabaseLogStore } from "../log/database-log-store.ts";
import type { StateRecords } from "../log/database-state-batch.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";
import { SnapshotReceiver } from "../snapshot/receiver.ts";
import type { RowCache } from "./row-cache.ts";
import type { RowCheck } from "./row-check.ts";
import { StateStore } from "./state-store.ts";

/** Says where a state machine keeps its rows. */
export interface StoredMachineOptions {
  readonly database: Database;
  /** The store that provides generations for received snapshots. */
  readonly store: DatabaseLogStore;
  readonly shard: ShardId;
  /** The cache that all shards of the node share, or null to read every row from the database. */
  readonly rowCache: RowCache | null;
}

/** The part of `StateMachine` that is the same for all shards: batches, digests and snapshots. */
export abstract class StoredMachine {
  readonly shard: ShardId;
  protected readonly state: StateStore;
  readonly #options: StoredMachineOptions;

  /** Opens the state that the database contains; see `StateStore`. */
  constructor(options: StoredMachineOptions) {
    this.shard = options.shard;
    this.state = new StateStore(options.database, options.shard, options.rowCache);
    this.#options = options;
  }

  get appliedIndex(): LogIndex {
    return this.state.appliedIndex;
  }

  get revision(): Revision {
    return this.state.revision;
  }

  get digest(): string {
    this.flush();
    return this.state.digest;
  }

  get rows(): RowCheck {
    return this.state.rows;
  }

  get isDirty(): boolean {
    return this.state.isDirty;
  }

  get unstagedBytes(): number {
    return this.state.unstagedBytes;
  }

  /** Writes the changes that tables keep only in memory to their rows, if there are any. */
  flush(): void {}

  stage(batch: StateRecords): void {
    this.flush();
    this.state.stage(batch);
  }

  snapshot(): SnapshotReader {
    return this.state.snapshot();
  }

  receiveSnapshot(): SnapshotReceiver {
    return new SnapshotReceiver(this.#options.database, this.#options.store, this.shard);
  }

  install(batch: DatabaseTurnBatch, received: SnapshotReceiver): void {
    this.state.install(batch, received);
  }

  /** Resolves to the approximate size of the shard on this node's disk in bytes. */
  sizeOnDisk(): Promise<number> {
    return this.state.sizeOnDisk();
  }
}
