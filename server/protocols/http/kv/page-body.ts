import type { ScanItem } from "../../../../storage/commands/queries.ts";

/** Number of items that are encoded together. */
const runItems = 128;
/** Size of keys and values up to which encoding a run takes less than a millisecond. */
const runBytesMax = 128 * 1024;

/**
 * The JSON of a page that begins with the member `items`. It encodes small items in runs while they
 * arrive, so that a long page does not block the event loop at its end.
 */
export class PageBody {
  readonly #pieces: Uint8Array[] = [Buffer.from('{"items":[')];
  readonly #toJson: (item: ScanItem) => string;
  #run: ScanItem[] = [];
  #runBytes = 0;

  constructor(toJson: (item: ScanItem) => string) {
    this.#toJson = toJson;
  }

  /** Size of the keys and values that `end` still has to encode. */
  get pendingBytes(): number {
    return this.#runBytes;
  }

  add(item: ScanItem): void {
    this.#runBytes += item.key.length + item.record.value.length;
    if (this.#run.push(item) === runItems && this.#runBytes <= runBytesMax) {
      this.#encodeRun();
    }
  }

  /** Returns the whole page. `rest` has its other members, and at least one. */
  end(rest: object): Uint8Array {
    this.#encodeRun();
    return Buffer.concat([...this.#pieces, Buffer.from(`],${JSON.stringify(rest).slice(1)}`)]);
  }

  #encodeRun(): void {
    if (this.#run.length > 0) {
      const comma = this.#pieces.length === 1 ? "" : ",";
      this.#pieces.push(Buffer.from(comma + this.#run.map(this.#toJson).join(",")));
    }
    this.#run = [];
    this.#runBytes = 0;
  }
}
