import type { KeyRange } from "../disk/database.ts";
import type { HeldTable } from "./table-levels.ts";
import { damagedFile } from "./level-manifest.ts";
import type { OpenTables } from "./open-tables.ts";
import type { BlockHandle } from "./table-checker.ts";
import { TableMap } from "./table-map.ts";

/** The slots of the index and the filters in the list of times. The blocks follow. */
const indexSlot = 0;
const filtersSlot = 1;
const firstBlockSlot = 2;

/** The moment of a check. Parts that were verified after `trustedSinceMs` are not read again. */
export interface CheckTime {
  readonly nowMs: number;
  readonly trustedSinceMs: number;
}

/** The keys that a damaged block makes unreadable. Null stands for the next table of its level. */
export interface BlockLoss {
  readonly gte: Uint8Array | null;
  readonly lt: Uint8Array | null;
}

const noRanges: readonly BlockLoss[] = [];

/**
 * Reads and verifies the parts of one table, and remembers when it has verified them for a range.
 * Its methods throw StoreFailure `corrupt` if the index or a filter is damaged, and the errors of
 * the file system.
 */
export class TableChecks {
  readonly #map: TableMap;
  readonly #name: string;
  readonly #verifiedMs: Float64Array;
  readonly #files: OpenTables;

  /** @param name the path that messages name */
  constructor(table: HeldTable, files: OpenTables, name: string) {
    this.#name = name;
    this.#files = files;
    this.#map = new TableMap(files.open(table), table, name);
    this.#verifiedMs = new Float64Array(firstBlockSlot + this.#map.blocks).fill(-Infinity);
  }

  get bytes(): number {
    return this.#map.bytes + this.#verifiedMs.byteLength;
  }

  /** Returns the place of the block that `read` needs, or null if it needs none. */
  blockOf(key: Uint8Array, hash: number): BlockHandle | null {
    const block = this.#map.blockFor(key, hash);
    return block === null ? null : this.#map.handleOf(block);
  }

  /**
   * Returns the newest value of a key, null for a deletion, and undefined if the table has no
   * record of it. Throws StoreFailure `corrupt` if the block is damaged.
   *
   * @param hash the `bloomHash` of the key
   */
  read(table: HeldTable, key: Uint8Array, hash: number): Uint8Array | null | undefined {
    const block = this.#map.blockFor(key, hash);
    return block === null ? undefined : this.#map.valueOf(this.#files.open(table), block, key);
  }

  /** Verifies the whole table in steps. Throws StoreFailure `corrupt` if any part is damaged. */
  *ofAll(table: HeldTable): Generator<void> {
    const time = { nowMs: performance.now(), trustedSinceMs: Infinity };
    this.#checkRoots(table, time);
    for (let block = 0; block < this.#map.blocks;) {
      block = this.#map.verifyFrom(this.#files.open(table), block);
      yield;
    }
  }

  /** Returns the keys of the damaged blocks. An iterator also reads beside its range. */
  ofRange(table: HeldTable, { gte, lt }: KeyRange, time: CheckTime): readonly BlockLoss[] {
    const map = this.#map;
    const first = Math.max(map.find(gte) - 1, 0);
    const last = Math.min(map.find(lt) + 1, map.blocks - 1);
    this.#checkRoots(table, time);
    let damaged = noRanges;
    for (let block = first; block <= last; block++) {
      if (!this.#isIntact(table, firstBlockSlot + block, time)) {
        damaged = [...damaged, this.#keysOfDamaged(table, block)];
      }
    }
    return damaged;
  }

  /**
   * A key that is out of order misleads an iterator as soon as it is the next one of its level. It
   * can end the range early, or undo a deletion. So the blocks on both sides are lost, too.
   */
  #keysOfDamaged(table: HeldTable, block: number): BlockLoss {
    const map = this.#map;
    if (!map.hasStrayKeys(this.#files.open(table), block)) {
      return map.keysOf(block);
    }
    return {
      gte: block > 0 ? map.keysOf(block - 1).gte : null,
      lt: block + 1 < map.blocks ? map.keysOf(block + 1).lt : null,
    };
  }

  #checkRoots(table: HeldTable, time: CheckTime): void {
    if (!this.#isIntact(table, indexSlot, time) || !this.#isIntact(table, filtersSlot, time)) {
      throw damagedFile(this.#name, "wrong checksum in its index or filter");
    }
  }

  #isIntact(table: HeldTable, slot: number, { nowMs, trustedSinceMs }: CheckTime): boolean {
    if ((this.#verifiedMs[slot] ?? -Infinity) > trustedSinceMs) {
      return true;
    }
    const file = this.#files.open(table);
    const isIntact =
      slot === indexSlot
        ? this.#map.isIndexIntact(file)
        : slot === filtersSlot
          ? this.#map.areFiltersIntact(file)
          : this.#map.isBlockIntact(file, slot - firstBlockSlot);
    this.#verifiedMs[slot] = isIntact ? nowMs : -Infinity;
    return isIntact;
  }
}
