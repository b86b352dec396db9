import { hash } from "node:crypto";

/** A slot has the two halves of a hash, a revision and a mark. */
const slotLength = 4;
const tableCount = 256;
const loadMax = 0.8;
const growth = 1.5;

/**
 * A compact hash table from keys to a revision and a number, the mark. It stores only 96 bits of a
 * key's SHA-256, and needs about 50 bytes for each key. It consists of many small tables that grow
 * one at a time, so growing needs little extra memory.
 */
export class KeyMarks {
  readonly #tables: (Float64Array | undefined)[] = [];
  readonly #counts = new Uint32Array(tableCount);

  get(key: Uint8Array): number | null {
    const digest = hash("sha256", key, "binary");
    const table = this.#tables[digest.charCodeAt(12)];
    const at = table ? slotOf(table, halfOf(digest, 0), halfOf(digest, 6)) : 0;
    return table?.[at] ? (table[at + 3] ?? null) : null;
  }

  /**
   * Sets the mark of a key, unless the key has one with a higher revision. Returns the discarded
   * mark: the old one, or else `mark`. Returns null for a new key.
   */
  raise(key: Uint8Array, revision: number, mark: number): number | null {
    const digest = hash("sha256", key, "binary");
    const [high, low, number] = [halfOf(digest, 0), halfOf(digest, 6), digest.charCodeAt(12)];
    const table = this.#tableWithFreeSlot(number);
    const at = slotOf(table, high, low);
    const [isNew, before = 0] = [table[at] === 0, table[at + 3]];
    if (revision < (table[at + 2] ?? 0)) {
      return mark;
    }
    table.set([high, low, revision, mark], at);
    this.#counts[number] = (this.#counts[number] ?? 0) + Number(isNew);
    return isNew ? null : before;
  }

  #tableWithFreeSlot(number: number): Float64Array {
    const old = this.#tables[number] ?? new Float64Array(0);
    const slots = old.length / slotLength;
    if ((this.#counts[number] ?? 0) + 1 <= loadMax * slots) {
      return old;
    }
    const table = new Float64Array(slotLength * Math.ceil(Math.max(4, growth * slots)));
    for (let at = 0; at < old.length; at += slotLength) {
      if (old[at] !== 0) {
        const slot = old.subarray(at, at + slotLength);
        table.set(slot, slotOf(table, old[at] ?? 0, old[at + 1] ?? 0));
      }
    }
    return (this.#tables[number] = table);
  }
}

/** Returns six bytes of a digest as a number above 0, because 0 stands for a free slot. */
function halfOf(digest: string, start: number): number {
  let half = 0;
  for (let at = start; at < start + 6; at++) {
    half = half * 256 + digest.charCodeAt(at);
  }
  return half + 1;
}

/** Returns the offset of the slot with this hash, or of the free one where it belongs. */
function slotOf(table: Float64Array, high: number, low: number): number {
  let at = slotLength * (low % (table.length / slotLength));
  while (table[at] !== 0 && (table[at] !== high || table[at + 1] !== low)) {
    at = (at + slotLength) % table.length;
  }
  return at;
}
