import { LogIndex } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import type { IdempotencyKey } from "../commands/commands.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { StateLimits } from "../state/state-limits.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";
import { decodeWith } from "../codec/wire-codec.ts";

/** State of an Idempotency-Key when a command with this key is applied. */
export type RememberedState =
  | { readonly type: "new" }
  | { readonly type: "answered"; readonly outcome: Uint8Array }
  | { readonly type: "mismatch" };

interface Remembered {
  readonly fingerprint: string;
  readonly outcome: Uint8Array;
}

interface Queued {
  readonly key: string;
  readonly index: LogIndex;
}

/**
 * The idempotency keys of a shard without the feature `kept_answers`, as in the first release.
 * The first outcome of a key is kept until too many newer keys or log entries follow.
 *
 * Keys are removed in the order of their first use. The queue with this order is in the database
 * too, so neither memory nor the time to open a shard grows with the number of keys.
 */
export class RememberedKeys {
  readonly #store: StateStore;
  readonly #limits: StateLimits;
  /** `#head` is the position of the oldest key in the queue, `#tail` that of the next new key. */
  #head = 0;
  #tail = 0;
  #areBoundsDirty = false;
  #oldest: Queued | null = null;

  constructor(store: StateStore, limits: StateLimits) {
    this.#store = store;
    this.#limits = limits;
    this.reload();
  }

  get count(): number {
    return this.#tail - this.#head;
  }

  /** Reads the bounds of the queue from the current state. */
  reload(): void {
    const bounds = this.#store.read(stateTable.idempotencyBounds, soleRow, boundsField.read);
    this.#head = bounds?.head ?? 0;
    this.#tail = bounds?.tail ?? 0;
    this.#areBoundsDirty = false;
    this.#oldest = null;
  }

  find(idempotency: IdempotencyKey): RememberedState {
    if (this.count === 0) {
      return { type: "new" };
    }
    const body = this.#store.get(stateTable.idempotency, Buffer.from(idempotency.key));
    if (body === null) {
      return { type: "new" };
    }
    const { fingerprint, outcome } = decodeWith(rememberedField.read, body);
    return fingerprint === idempotency.fingerprint
      ? { type: "answered", outcome }
      : { type: "mismatch" };
  }

  /** Keeps the outcome of a key for which `find` returned `new`. */
  record(idempotency: IdempotencyKey, outcome: Uint8Array, index: LogIndex): void {
    const { key, fingerprint } = idempotency;
    const row = this.#store.find(stateTable.idempotency, Buffer.from(key));
    this.#store.put(row, rememberedField.write, { fingerprint, outcome });
    const place = this.#store.find(stateTable.idempotencyQueue, keyOfNumber(this.#tail));
    this.#store.put(place, queuedField.write, { key, index });
    this.#tail += 1;
    this.#areBoundsDirty = true;
  }

  /** Removes the keys that exceed the limits. `index` is the index of the current log entry. */
  trim(index: LogIndex): void {
    const { idempotencyKeysMax, idempotencyEntriesMax } = this.#limits;
    while (this.#head < this.#tail) {
      this.#oldest ??= this.#readOldest();
      const isOld = this.#oldest.index + idempotencyEntriesMax <= index;
      if (!isOld && this.count <= idempotencyKeysMax) {
        return;
      }
      this.forget(1);
    }
  }

  /** Removes up to `max` of the oldest keys. */
  forget(max: number): void {
    for (let left = Math.min(max, this.count); left > 0; left--) {
      const { key } = this.#oldest ?? this.#readOldest();
      this.#store.delete(this.#store.find(stateTable.idempotency, Buffer.from(key)));
      this.#store.delete(this.#store.find(stateTable.idempotencyQueue, keyOfNumber(this.#head)));
      this.#oldest = null;
      this.#head += 1;
      this.#areBoundsDirty = true;
    }
  }

  /** Writes the bounds of the queue if they have changed. */
  flush(): void {
    if (this.#areBoundsDirty) {
      this.#areBoundsDirty = false;
      const bounds = { head: this.#head, tail: this.#tail };
      this.#store.write(stateTable.idempotencyBounds, soleRow, boundsField.write, bounds);
    }
  }

  #readOldest(): Queued {
    const body = this.#store.get(stateTable.idempotencyQueue, keyOfNumber(this.#head));
    // A missing row means that the state is damaged. The decoder then throws, because an empty body
    // has no version.
    return decodeWith(queuedField.read, body ?? new Uint8Array(0));
  }
}

const version = 1;

const rememberedField = field.versioned(
  "an idempotency key",
  version,
  field.struct<Remembered>({ fingerprint: field.text, outcome: field.bytes }),
);

const queuedField = field.versioned(
  "a place in the queue of idempotency keys",
  version,
  field.struct<Queued>({ key: field.text, index: field.checked(field.uint, LogIndex) }),
);

const boundsField = field.versioned(
  "the bounds of the idempotency keys",
  version,
  field.struct<{ head: number; tail: number }>({ head: field.uint, tail: field.uint }),
);
