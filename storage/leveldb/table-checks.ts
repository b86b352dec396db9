import { closeSync, openSync } from "node:fs";
import type { KeyRange } from "../disk/database.ts";
import { damagedFile, type LiveTable } from "./level-manifest.ts";
import { TableMap } from "./table-map.ts";

/** The places of index and filters in the list of times. The blocks follow. */
const indexSlot = 0;
const filtersSlot = 1;
const firstBlockSlot = 2;

/** The moment of a check. Parts that were verified after `trustedSinceMs` are not read again. */
export interface CheckTime {
  readonly nowMs: number;
  readonly trustedSinceMs: number;
}

const noRanges: readonly KeyRange[] = [];

/**
 * Verifies the parts of one table that a read needs, and remembers when it has done so. Its methods
 * return the keys of the damaged blocks. They throw StoreFailure `corrupt` if the index or a filter
 * is damaged, and the errors of the file system.
 */
export class TableChecks {
  readonly #map: TableMap;
  readonly #name: string;
  readonly #verifiedMs: Float64Array;
  /** The descriptor during a check that has needed the file. */
  #file: number | null = null;

  /**
   * @param path the file to read
   * @param name the path that messages name
   */
  constructor(path: string, table: LiveTable, name: string, nowMs: number) {
    this.#name = name;
    try {
      this.#map = new TableMap(this.#open(path), table, name);
    } finally {
      this.#close();
    }
    this.#verifiedMs = new Float64Array(firstBlockSlot + this.#map.blocks);
    this.#verifiedMs.fill(nowMs, 0, firstBlockSlot).fill(-Infinity, firstBlockSlot);
  }

  /** Memory of this object. */
  get bytes(): number {
    return this.#map.bytes + this.#verifiedMs.byteLength;
  }

  ofKey(path: string, key: Uint8Array, time: CheckTime): readonly KeyRange[] {
    const block = this.#map.blockFor(key);
    if (block === null) {
      return noRanges;
    }
    try {
      this.#checkPart(path, filtersSlot, time);
      return this.#checkBlocks(path, block, block, time);
    } finally {
      this.#close();
    }
  }

  ofRange(path: string, { gte, lt }: KeyRange, time: CheckTime): readonly KeyRange[] {
    const map = this.#map;
    try {
      return this.#checkBlocks(path, map.find(gte), Math.min(map.find(lt), map.blocks - 1), time);
    } finally {
      this.#close();
    }
  }

  #checkBlocks(path: string, first: number, last: number, time: CheckTime): readonly KeyRange[] {
    this.#checkPart(path, indexSlot, time);
    let damaged = noRanges;
    for (let block = first; block <= last; block++) {
      if (!this.#isIntact(path, firstBlockSlot + block, time)) {
        damaged = [...damaged, this.#map.keysOf(block)];
      }
    }
    return damaged;
  }

  #checkPart(path: string, slot: number, time: CheckTime): void {
    if (!this.#isIntact(path, slot, time)) {
      throw damagedFile(this.#name, "wrong checksum in its index or filter");
    }
  }

  #isIntact(path: string, slot: number, { nowMs, trustedSinceMs }: CheckTime): boolean {
    if ((this.#verifiedMs[slot] ?? -Infinity) > trustedSinceMs) {
      return true;
    }
    const file = this.#open(path);
    const isIntact =
      slot === indexSlot
        ? this.#map.isIndexIntact(file)
        : slot === filtersSlot
          ? this.#map.areFiltersIntact(file)
          : this.#map.isBlockIntact(file, slot - firstBlockSlot);
    this.#verifiedMs[slot] = isIntact ? nowMs : -Infinity;
    return isIntact;
  }

  #open(path: string): number {
    return (this.#file ??= openSync(path, "r"));
  }

  #close(): void {
    if (this.#file !== null) {
      closeSync(this.#file);
      this.#file = null;
    }
  }
}
