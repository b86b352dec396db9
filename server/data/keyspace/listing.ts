import type { ScanItem } from "../../../storage/commands/queries.ts";
import { endOfPrefix } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { MergedScan, type ScanRange } from "./merged-scan.ts";
import type { ListMoment } from "./moments.ts";

/** The keys to list: those that have the prefix and are in the range. */
export interface ScanRequest extends ScanRange {
  /** Keys that are equal up to its next occurrence after the prefix are listed as one prefix. */
  readonly delimiter: Uint8Array | null;
}

/** The first key of a range, and the first key after it. Null is no bound. */
export type KeyBounds = Readonly<Record<"start" | "end", Uint8Array | null>>;

/** One result of a scan: a key, or the common prefix of several keys. */
export type Listed = ScanItem | { readonly prefix: Uint8Array };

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
 * Like `rangeOf`, for the bounds that a client has given. Throws if one lacks the prefix: it would
 * select all keys or none, so it was probably meant to follow the prefix.
 */
export function checkedRange(
  prefix: Uint8Array,
  bounds: KeyBounds,
): Pick<ScanRange, "prefix" | "start" | "end"> {
  const edges = { start: new Uint8Array(0), end: endOfPrefix(prefix) };
  for (const name of ["start", "end"] as const) {
    const bound = bounds[name];
    const isEdge = bound === null || Buffer.compare(bound, edges[name] ?? prefix) === 0;
    if (!isEdge && Buffer.compare(bound.subarray(0, prefix.length), prefix) !== 0) {
      throw new ServiceError(
        "bad_request",
        `${name} does not begin with the prefix; give it as a whole key, with the prefix`,
      );
    }
  }
  return rangeOf(prefix, bounds.start, bounds.end);
}

/**
 * Lists the keys of a range. Keys with the same beginning up to the delimiter are listed as one
 * prefix. Only `hasMore` waits. After it, `take` returns a run of results.
 */
export class Listing {
  readonly #scan: MergedScan;
  readonly #call: Call;
  #stepBytes = 0;
  readonly #prefixLength: number;
  readonly #delimiter: Uint8Array | null;
  readonly #isReverse: boolean;
  /** The last result, or the bound at which the next one is searched. */
  #passed: ScanItem | { readonly bound: Uint8Array };
  #hasEnded = false;
  /** The moment that the list shows, if it is a snapshot. */
  readonly moment: ListMoment | undefined;

  constructor(gatekeeper: Gatekeeper, request: ScanRequest, call: Call) {
    const range = rangeOf(request.prefix, request.start, request.end);
    this.#passed = { bound: range.start };
    this.moment = request.moment;
    this.#prefixLength = request.prefix.length;
    this.#delimiter = request.delimiter?.length === 0 ? null : request.delimiter;
    this.#isReverse = request.reverse === true;
    this.#call = call;
    this.#scan = new MergedScan(gatekeeper, call, { ...request, ...range });
  }

  /** The shards that a partial scan has left out so far, in ascending order. */
  get missingShards(): readonly number[] {
    return this.#scan.missing.toSorted((a, b) => a - b);
  }

  /** The damaged ranges that a partial scan has left out so far. */
  get lostKeys(): MergedScan["lost"] {
    return this.#scan.lost;
  }

  /** The `start` of the next page, or its `end` in a reverse list. */
  get position(): Uint8Array {
    return "bound" in this.#passed ? this.#passed.bound : this.#scan.boundAfter(this.#passed.key);
  }

  /** Resolves to whether results are left. `take` then returns at least one. */
  async hasMore(): Promise<boolean> {
    if (this.#stepBytes >= bytesPerStep) {
      this.#stepBytes = 0;
      await (this.#call.nextSlice() ?? this.#call.nextIteration());
    }
    return !this.#hasEnded && this.#scan.fill();
  }

  /** Returns the next result, or null if `hasMore` is due. */
  take(): Listed | null {
    const item = this.#stepBytes >= bytesPerStep || this.#hasEnded ? null : this.#scan.peek();
    if (item === null) {
      return null;
    }
    const prefix = this.#fold(item);
    if (prefix === null) {
      this.#stepBytes += resultBytes.item + item.record.value.length;
      this.#passed = item;
      return this.#scan.take();
    }
    this.#stepBytes += resultBytes.prefix;
    const bound = this.#isReverse ? prefix : endOfPrefix(prefix);
    if (bound === null) {
      // The prefix has only 0xff bytes, so all remaining keys begin with it.
      this.#hasEnded = true;
    } else {
      this.#scan.skipTo(bound);
      this.#passed = { bound };
    }
    return { prefix };
  }

  /** Passes results to `visit` until it returns false, or until none are left. */
  async forEach(visit: (listed: Listed) => boolean): Promise<void> {
    while (await this.hasMore()) {
      for (let listed = this.take(); listed !== null; listed = this.take()) {
        if (!visit(listed)) {
          return;
        }
      }
    }
  }

  /** Releases the memory of the results that were not taken. */
  release(): void {
    this.#scan.release();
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
}
