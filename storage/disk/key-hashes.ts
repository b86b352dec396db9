const slotsMin = 16;

/** Returns a hash of 53 bits, which is never 0. */
export function hashOfKey(key: Uint8Array): number {
  let low = 0x811c9dc5;
  let high = key.length;
  for (let at = 0; at < key.length; at++) {
    const byte = key[at] ?? 0;
    low = Math.imul(low ^ byte, 0x01000193);
    high = Math.imul(high + byte, 0x5bd1e995);
    high ^= high >>> 15;
  }
  low = Math.imul(low ^ (low >>> 16), 0x85ebca6b);
  return (high >>> 11) * 2 ** 32 + ((low ^ (low >>> 13)) >>> 0 || 1);
}

/** A set of the hashes of keys. It is outside of the heap, so the garbage collector ignores it. */
export class KeyHashes {
  /** An open-addressed table that is at most half full. Free slots have 0. */
  #slots = new Float64Array(slotsMin);
  #size = 0;

  has(hash: number): boolean {
    return this.#slots[this.#slotOf(hash)] === hash;
  }

  add(hash: number): void {
    const slot = this.#slotOf(hash);
    if (this.#slots[slot] === 0) {
      this.#slots[slot] = hash;
      this.#size += 1;
      this.#reserve(this.#size);
    }
  }

  addAll(other: KeyHashes): void {
    // The other set is in the order of its slots. In a smaller table, its hashes would pile up.
    this.#reserve(this.#size + other.#size);
    this.#addSlots(other.#slots);
  }

  #reserve(size: number): void {
    const old = this.#slots;
    if (2 * size > old.length) {
      this.#slots = new Float64Array(2 ** Math.ceil(Math.log2(2 * size)));
      this.#size = 0;
      this.#addSlots(old);
    }
  }

  #addSlots(slots: Float64Array): void {
    for (let at = 0; at < slots.length; at++) {
      const hash = slots[at] ?? 0;
      if (hash !== 0) {
        this.add(hash);
      }
    }
  }

  /** Returns the slot that has the hash, or the free one to which it belongs. */
  #slotOf(hash: number): number {
    const slots = this.#slots;
    const mask = slots.length - 1;
    let slot = hash & mask;
    while (slots[slot] !== 0 && slots[slot] !== hash) {
      slot = (slot + 1) & mask;
    }
    return slot;
  }
}
