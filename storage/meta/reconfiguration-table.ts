import {
  type Reconfiguration,
  isActive,
  isRingChange,
  nextId,
  type RingChange,
  reconfigurationLimits,
} from "../../cluster/sharding/reconfiguration.ts";
import { ByteReader } from "../codec/wire-codec.ts";
import { list, uint } from "../codec/fields.ts";
import { reconfigurationField } from "../commands/reconfiguration-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

/**
 * The reconfigurations of the meta shard: all active ones, and the newest that have ended. Each has
 * a row, and one further row lists their ids.
 */
export class ReconfigurationTable {
  readonly #state: StateStore;
  #all: readonly Reconfiguration[] = [];

  constructor(state: StateStore) {
    this.#state = state;
    this.reload();
  }

  /** All reconfigurations, oldest first. Every change creates a new list. */
  get all(): readonly Reconfiguration[] {
    return this.#all;
  }

  /** The running reconfigurations that move keys between shards. */
  get activeRingChanges(): readonly RingChange[] {
    return this.#all.filter(isRingChange).filter(isActive);
  }

  /** Reads all reconfigurations again. Call it when a snapshot has replaced the state. */
  reload(): void {
    const ids = this.#read(stateTable.reconfigurationIds, soleRow, idList.read) ?? [];
    this.#all = ids.flatMap(
      (id) => this.#read(stateTable.reconfigurations, keyOf(id), reconfigurationField.read) ?? [],
    );
  }

  /**
   * Returns why a reconfiguration may not be stored, or null. It must have the step of the stored
   * one with its id, or be new and have the next free id. `stale` means that its sender is behind.
   */
  objectionTo(update: Reconfiguration): string | "stale" | null {
    const known = this.#all.find(({ id }) => id === update.id);
    if (known === undefined) {
      const isNext = update.id === nextId(this.#all);
      const activeCount = this.#all.filter(isActive).length;
      if (!isNext || update.step !== 0) {
        return "stale";
      }
      return activeCount < reconfigurationLimits.active
        ? null
        : `${activeCount} jobs are running: wait until one has ended, or cancel one`;
    }
    return known.step === update.step && isActive(known) ? null : "stale";
  }

  /** Stores `update` with the next step. Deletes the oldest ended ones if there are too many. */
  put(update: Reconfiguration): void {
    const next = { ...update, step: update.step + 1 };
    const others = this.#all.filter(({ id }) => id !== update.id);
    const reconfigurations = [...others, next].sort((a, b) => a.id - b.id);
    const ended = reconfigurations.filter((other) => !isActive(other));
    // A long reconfiguration may be the oldest when it ends, and its client must still see the
    // result. Earlier releases drop it, so only reconfigurations that they do not know can stay.
    const stays = isRingChange(update) || update.resize !== undefined;
    const droppable = stays ? ended.filter((other) => other !== next) : ended;
    const dropped = droppable.slice(0, Math.max(0, ended.length - reconfigurationLimits.ended));
    for (const { id } of dropped) {
      this.#state.delete(this.#state.find(stateTable.reconfigurations, keyOf(id)));
    }
    this.#all = reconfigurations.filter((other) => !dropped.includes(other));
    this.#state.write(
      stateTable.reconfigurations,
      keyOf(update.id),
      reconfigurationField.write,
      next,
    );
    const ids = this.#all.map(({ id }) => id);
    this.#state.write(stateTable.reconfigurationIds, soleRow, idList.write, ids);
  }

  #read<T>(table: number, key: Uint8Array, read: (reader: ByteReader) => T): T | null {
    const body = this.#state.get(table, key);
    return body === null ? null : read(new ByteReader(body));
  }
}

function keyOf(id: number): Uint8Array {
  const key = Buffer.alloc(6);
  key.writeUIntBE(id, 0, 6);
  return key;
}

const idList = list(uint);
