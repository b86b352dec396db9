import type { ScanItem } from "../../../storage/commands/queries.ts";
import { endOfPrefix } from "../../../storage/disk/key-ranges.ts";
import type { Call } from "./call.ts";
import type { Guard } from "./guard.ts";
import { MergedScan, type ScanRange } from "./merged-scan.ts";
import type { ListMoment } from "./moments.ts";

/** The keys to list: those that have the prefix and are in the range. */
export interface ScanRequest extends ScanRange {
  /** Keys that are equal up to its next occurrence after the prefix are listed as one prefix. */
  readonly delimiter: Uint8Array | null;
}

/** One result of a scan: a key, or the common prefix of several keys. */
export type Listed =
  | ({ readonly type: "item" } & ScanItem)
  | { readonly type: "prefix"; readonly prefix: Uint8Array };

/** Size of the results that a scan lists before it lets other requests continue. */
const bytesPerStep = 256 * 1024;
/** Cost of a result besides its value, in bytes. A prefix costs more, because it skips keys. */
const resultBytes = { item: 2 * 1024, prefix: 16 * 1024 };

/** Returns the part of a range in which all keys have the prefix. A null bound is no bound. */
export function rangeOf(
  prefix: Uint8Array,
  start: Uint8Array | null,
  end: Uint8Array | null,
): Pick<ScanRange, "prefix" | "start" | "end"> {
  const last = endOfPrefix(prefix);
  return {
    prefix,
    start: start !== null && Buffer.compare(start, prefix) > 0 ? start : prefix,
    end: end !== null && (last === null || Buffer.compare(end, last) < 0) ? end : last,
  };
}

/**
 * Lists the keys of a range. Keys with the same beginning up to the delimiter are listed as one
 * prefix.
 */
export class Listing {
  readonly #scan: MergedScan;
  readonly #call: Call;
  #stepBytes = 0;
  readonly #prefixLength: number;
  readonly #delimiter: Uint8Array | null;
  readonly #isReverse: boolean;
  /** The `start` of the next page, or its `end` in a reverse list. */
  position: Uint8Array;
  /** The moment that the list shows, if it is a snapshot. */
  readonly moment: ListMoment | undefined;

  constructor(guard: Guard, request: ScanRequest, call: Call) {
    const range = rangeOf(request.prefix, request.start, request.end);
    this.position = range.start;
    this.moment = request.moment;
    this.#prefixLength = request.prefix.length;
    this.#delimiter = request.delimiter?.length === 0 ? null : request.delimiter;
    this.#isReverse = request.reverse === true;
    this.#call = call;
    this.#scan = new MergedScan(guard, call, { ...request, ...range });
  }

  /** The shards that a partial scan has left out so far, in ascending order. */
  get missingShards(): readonly number[] {
    return this.#scan.missing.toSorted((a, b) => a - b);
  }

  /** The damaged ranges that a partial scan has left out so far. */
  get lostKeys(): MergedScan["lost"] {
    return this.#scan.lost;
  }

  async hasMore(): Promise<boolean> {
    return (await this.#scan.peek()) !== null;
  }

  async next(): Promise<Listed | null> {
    if (this.#stepBytes >= bytesPerStep) {
      this.#stepBytes = 0;
      await this.#call.nextSlice();
    }
    const item = await this.#scan.peek();
    if (item === null) {
      return null;
    }
    const folded = this.#fold(item);
    this.#stepBytes +=
      folded === null ? resultBytes.item + item.record.value.length : resultBytes.prefix;
    if (folded === null) {
      await this.#scan.take();
      this.position = this.#scan.boundAfter(item.key);
      return { type: "item", ...item };
    }
    const end = this.#isReverse ? folded : endOfPrefix(folded);
    if (end === null) {
      await this.#takeAll();
    } else {
      await this.#scan.skipTo(end);
      this.position = end;
    }
    return { type: "prefix", prefix: folded };
  }

  #fold({ key }: ScanItem): Uint8Array | null {
    if (this.#delimiter === null) {
      return null;
    }
    const at = Buffer.from(key.buffer, key.byteOffset, key.byteLength).indexOf(
      this.#delimiter,
      this.#prefixLength,
    );
    return at < 0 ? null : key.subarray(0, at + this.#delimiter.length);
  }

  /**
   * Skips all remaining keys. The current prefix has only 0xff bytes, so all remaining keys begin
   * with it.
   */
  async #takeAll(): Promise<void> {
    while ((await this.#scan.peek()) !== null) {
      await this.#scan.take();
    }
  }
}
