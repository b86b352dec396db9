/** Maximum memory of the keys that one `QueueStart` remembers. */
const bytesMax = 64 * 1024;
const bytesPerKey = 32;
/** A search during which more keys are written no longer moves the frontier. */
const writtenMax = 4096;

/** A search, which reads the queue as it was when the search began. */
export interface QueueSearch {
  /** The key at which its next rows begin. */
  position: string;
  /** The keys without a delay that were written since it began. */
  readonly written: string[];
}

/**
 * The beginning of a queue, as far as this replica knows it. Each key before the frontier is
 * delayed or in `keys`. So searches pass delayed and deleted keys only once. Keys are texts with
 * one character for each byte.
 */
export class QueueStart {
  frontier: string;
  /** In ascending order. Some may have been deleted or delayed since. */
  readonly keys: string[] = [];
  readonly searches = new Set<QueueSearch>();
  /** The newest claim of a suspect that a search has met, and when it was first met. */
  lastSuspect: { key: Uint8Array; token: number; seenMs: number } = {
    key: new Uint8Array(0),
    token: 0,
    seenMs: -Infinity,
  };
  #bytes = 0;

  constructor(prefix: string) {
    this.frontier = prefix;
  }

  /** Must be called for each write of a key without a delay. */
  written(key: string): void {
    this.#add(key);
    for (const search of this.searches) {
      if (search.written.push(key) > writtenMax) {
        this.searches.delete(search);
      }
    }
  }

  /** Notes that a search has read all rows before `next`, of which `keys` had no delay. */
  passed(search: QueueSearch, keys: readonly string[], next: string): void {
    if (this.searches.has(search) && search.position === this.frontier) {
      this.frontier = search.position = next;
      [...keys, ...search.written].forEach((key) => this.#add(key));
    }
  }

  /** Forgets the key at this position of `keys`, and returns it. */
  remove(at: number): string {
    const [key = ""] = this.keys.splice(at, 1);
    this.#bytes -= bytesPerKey + key.length;
    return key;
  }

  #add(key: string): void {
    if (key >= this.frontier) {
      return;
    }
    const before = this.keys.findLastIndex((each) => each <= key);
    if (this.keys[before] !== key) {
      this.keys.splice(before + 1, 0, key);
      this.#bytes += bytesPerKey + key.length;
    }
    while (this.#bytes > bytesMax) {
      this.frontier = this.remove(this.keys.length - 1);
    }
  }
}
