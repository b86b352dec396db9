import { noValue } from "../../../storage/namespace/history.ts";
import type { KeyValue, RangeRequest } from "../../../storage/namespace/requests.ts";

/** Compares two versions. Only those of one key are equal. */
export type VersionOrder = (a: KeyValue, b: KeyValue) => number;

/** Estimated memory of the objects of a version. */
const objectBytes = 256;

/** Returns null for the order of the pages. Versions that tie stay in that order. */
export function orderOf({ sortOrder, sortTarget: target }: RangeRequest): VersionOrder | null {
  const sign = sortOrder === "descend" ? -1 : 1;
  if (target === "key" && sign === 1) {
    return null;
  }
  return target === "key" || target === "value"
    ? (a, b) => sign * Buffer.compare(a[target], b[target]) || Buffer.compare(a.key, b.key)
    : (a, b) => sign * (a[target] - b[target]) || Buffer.compare(a.key, b.key);
}

/** Selects the first versions that follow a given one in an order, as many as fit. */
export class SortWindow {
  /** Estimated memory of the selected versions. */
  bytes = 0;
  readonly #order: VersionOrder;
  readonly #after: KeyValue | null;
  readonly #countMax: number;
  #kvs: KeyValue[] = [];
  /** The first version for which there was no room. */
  #bound: KeyValue | null = null;

  constructor(order: VersionOrder, after: KeyValue | null, countMax: number) {
    this.#order = order;
    this.#after = after;
    this.#countMax = countMax;
  }

  /** Whether no version has been left out. */
  get isWhole(): boolean {
    return this.#bound === null;
  }

  /** Whether the values take most of the memory. */
  get hasLargeValues(): boolean {
    return 2 * this.#kvs.reduce((sum, { value }) => sum + value.length, 0) > this.bytes;
  }

  add(kvs: readonly KeyValue[]): void {
    for (const kv of kvs) {
      const isNew = this.#after === null || this.#order(kv, this.#after) > 0;
      if (isNew && (this.#bound === null || this.#order(kv, this.#bound) < 0)) {
        this.#push(kv);
      }
    }
    if (this.#kvs.length > 2 * this.#countMax) {
      this.#cut(Infinity);
    }
  }

  dropValues(): void {
    const kvs = this.#kvs;
    [this.#kvs, this.bytes] = [[], 0];
    kvs.forEach((kv) => this.#push({ ...kv, value: noValue }));
  }

  /** Gives up the last versions if they exceed a size. The first one always stays. */
  fit(bytesMax: number): void {
    if (this.bytes > bytesMax) {
      this.#cut(0.75 * bytesMax);
    }
  }

  /** Returns the selected versions in order. */
  finish(): readonly KeyValue[] {
    return this.#kvs.sort(this.#order).slice(0, this.#countMax);
  }

  #cut(bytesMax: number): void {
    const kvs = this.#kvs.sort(this.#order);
    [this.#kvs, this.bytes] = [[], 0];
    for (const kv of kvs) {
      if (this.#kvs.length >= this.#countMax || this.bytes >= bytesMax) {
        this.#bound = kv;
        return;
      }
      this.#push(kv);
    }
  }

  /** Copies the bytes, because a view would keep its neighbours in memory. */
  #push(kv: KeyValue): void {
    const value = kv.value.length === 0 ? noValue : Buffer.from(kv.value);
    this.#kvs.push({ ...kv, key: Buffer.from(kv.key), value });
    this.bytes += kv.key.length + value.length + objectBytes;
  }
}
