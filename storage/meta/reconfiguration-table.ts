import {
  type Reconfiguration,
  isActive,
  isRingChange,
  type RingChange,
  reconfigurationLimits,
} from "../../cluster/sharding/reconfiguration.ts";
import { ByteReader } from "../codec/wire-codec.ts";
import { list, uint } from "../codec/fields.ts";
import { reconfigurationField } from "../commands/reconfiguration-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

/**
 * The reconfigurations of the meta shard. Each reconfiguration has a row, and one row lists the
 * ids. The table keeps all active reconfigurations and the newest reconfigurations that have ended.
 */
export class ReconfigurationTable {
  readonly #state: StateStore;
  #reconfigurations: readonly Reconfiguration[] = [];

  constructor(state: StateStore) {
    this.#state = state;
    this.reload();
  }

  /** All reconfigurations, oldest first. Every change creates a new list. */
  get all(): readonly Reconfiguration[] {
    return this.#reconfigurations;
  }

  /** The running reconfigurations that move keys between shards. */
  get activeRingChanges(): readonly RingChange[] {
    return this.#reconfigurations.filter(isRingChange).filter(isActive);
  }

  /** Reads all reconfigurations again. Call it when a snapshot has replaced the state. */
  reload(): void {
    const ids = this.#read(stateTable.reconfigurationIds, soleRow, idList.read) ?? [];
    this.#reconfigurations = ids.flatMap(
      (id) => this.#read(stateTable.reconfigurations, keyOf(id), reconfigurationField.read) ?? [],
    );
  }

  /**
   * Returns why a reconfiguration may not be stored, or null. It must either have the same step
   * as the stored reconfiguration with its id, or be a new reconfiguration with the next free id.
   * `stale` means that the sender has not seen the current state.
   */
  objectionTo(reconfiguration: Reconfiguration): string | "stale" | null {
    const known = this.#reconfigurations.find(({ id }) => id === reconfiguration.id);
    if (known === undefined) {
      const isNext = reconfiguration.id === (this.#reconfigurations.at(-1)?.id ?? 0) + 1;
      const activeCount = this.#reconfigurations.filter(isActive).length;
      if (!isNext || reconfiguration.step !== 0) {
        return "stale";
      }
      return activeCount < reconfigurationLimits.active
        ? null
        : `${activeCount} jobs are running: wait until one has ended, or cancel one`;
    }
    return known.step === reconfiguration.step && isActive(known) ? null : "stale";
  }

  /**
   * Stores a reconfiguration and increments its step. Deletes the oldest ended reconfiguration if
   * there are too many.
   */
  put(reconfiguration: Reconfiguration): void {
    const next = { ...reconfiguration, step: reconfiguration.step + 1 };
    const others = this.#reconfigurations.filter(({ id }) => id !== reconfiguration.id);
    const reconfigurations = [...others, next].sort((a, b) => a.id - b.id);
    const ended = reconfigurations.filter((other) => !isActive(other));
    // A long reconfiguration may be the oldest when it ends, and its client must still see the
    // result. Earlier releases drop it, so only reconfigurations that they do not know can stay.
    const stays = isRingChange(reconfiguration) || reconfiguration.resize !== undefined;
    const droppable = stays ? ended.filter((other) => other !== next) : ended;
    const dropped = droppable.slice(0, Math.max(0, ended.length - reconfigurationLimits.ended));
    for (const { id } of dropped) {
      this.#state.delete(this.#state.find(stateTable.reconfigurations, keyOf(id)));
    }
    this.#reconfigurations = reconfigurations.filter((other) => !dropped.includes(other));
    this.#state.write(
      stateTable.reconfigurations,
      keyOf(reconfiguration.id),
      reconfigurationField.write,
      next,
    );
    const ids = this.#reconfigurations.map(({ id }) => id);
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
