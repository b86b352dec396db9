import { FlotillaError, NotDoneError } from "../../base/errors.ts";
import { now } from "../../base/time.ts";
import { describeFailure, Exit, exitCodes } from "../base/failure.ts";
import { quoted, sizeOf, type ImportItem } from "../formats/items.ts";
import { bytesPerBatch } from "./batch-sender.ts";
import type { KeyOutcome } from "./target.ts";

/** The action for a key that exists. */
export type OnConflict = "overwrite" | "skip" | "fail";

/** Options of a pass. */
export interface ImportPassOptions {
  readonly name: string;
  readonly onConflict: OnConflict;
  /** Number of keys at the beginning of the file to leave out. */
  readonly skip: number;
  /** Writes a batch, or only finds out what a write would do. */
  readonly handle: (items: readonly ImportItem[]) => Promise<readonly KeyOutcome[]>;
  /** Whether `handle` may read the stored values, whose size the file does not show. */
  readonly readsValues: boolean;
  /** Returns whether a key that was handled is left without the TTL group that the file names. */
  readonly isUngrouped: (item: ImportItem) => boolean;
  /** Called with the number of keys after each batch. */
  readonly onBatch: (count: number) => void;
}

/** A key that waits for its outcome. */
interface Pending {
  readonly item: ImportItem;
  /** The key's bytes as a string. */
  readonly id: string;
  /** Number of keys before this one in the file. */
  readonly position: number;
  readonly isRepeated: boolean;
}

const operationsPerBatch = 100;
/** Maximum number of batches in flight, whatever their size. */
const batchesMax = 4;
/** Maximum number of batches in flight while they have less than `bytesPerBatch` together. */
const smallBatchesMax = 16;
/**
 * Further batches are in flight only if as many have ended within this time. Behind a slow link
 * they would wait for each other until their attempts time out, after twice this time.
 */
const paceMs = 1000;
/** Memory for recognising keys that the file repeats. It is enough for about 100,000 keys. */
const seenBytesMax = 8 * 1024 * 1024;
const seenBytesPerKey = 64;

/** Sends the keys of a file in batches, and counts the outcomes. It runs once. */
export class ImportPass {
  /**
   * Numbers of keys by outcome. `replaced` and `ungrouped` are parts of `stored`. Only a dry run
   * knows `replaced`.
   */
  readonly counts = {
    stored: 0,
    replaced: 0,
    ungrouped: 0,
    skipped: 0,
    expired: 0,
    repeated: 0,
    unknown: 0,
  };
  readonly #options: ImportPassOptions;
  readonly #sending = new Set<Promise<void>>();
  readonly #pendingIds = new Set<string>();
  readonly #seen = new Set<string>();
  #seenBytes = 0;
  /** The times at which the latest batches have ended. */
  #endsMs: readonly number[] = [];
  #batch: Pending[] = [];
  #batchBytes = 0;
  #sendingBytes = 0;
  #read = 0;
  /** The failure that is nearest to the beginning of the file. */
  #failure: { readonly position: number; readonly error: unknown } | null = null;

  constructor(options: ImportPassOptions) {
    this.#options = options;
  }

  /** Number of keys at the beginning of the file that need not be imported again. */
  get done(): number {
    return this.#failure?.position ?? this.#read;
  }

  /** Resolves or rejects only when no batch is in flight, so that the counts are final. */
  async run(items: AsyncIterable<ImportItem>): Promise<void> {
    try {
      for await (const item of items) {
        await this.#add(item);
        if (this.#failure !== null) {
          break;
        }
      }
    } catch (error) {
      // The keys before a mistake are stored, so that the user can continue at the mistake.
      this.#send();
      this.#fail(this.#read, error);
    }
    this.#send();
    await Promise.all(this.#sending);
    if (this.#failure !== null) {
      throw this.#failure.error;
    }
  }

  async #add(item: ImportItem): Promise<void> {
    const position = this.#read++;
    if (position < this.#options.skip) {
      return;
    }
    if (item.ttlMs === 0) {
      this.counts.expired++;
      return;
    }
    const id = item.key.toString("latin1");
    const bytes = item.key.length + sizeOf(item);
    if (this.#pendingIds.has(id)) {
      // Operations in flight have no order, but the later line of a key must come later.
      this.#send();
      await Promise.all(this.#sending);
    }
    if (this.#batch.length === operationsPerBatch || this.#batchBytes + bytes > bytesPerBatch) {
      this.#send();
    }
    while (this.#isFull) {
      await Promise.race(this.#sending);
    }
    this.#batch.push({ item, id, position, isRepeated: this.#seen.has(id) });
    this.#batchBytes += bytes;
    this.#pendingIds.add(id);
    if (this.#seenBytes < seenBytesMax) {
      this.#seen.add(id);
      this.#seenBytes += id.length + seenBytesPerKey;
    }
    if (item.large !== undefined) {
      // The value is gone when the next key is read.
      this.#send();
      await Promise.all(this.#sending);
    }
  }

  get #isFull(): boolean {
    const { size } = this.#sending;
    if (size < batchesMax) {
      return false;
    }
    const isSmall = !this.#options.readsValues && this.#sendingBytes < bytesPerBatch;
    return !isSmall || now() - (this.#endsMs.at(-size - 1) ?? -Infinity) > paceMs;
  }

  #send(): void {
    const batch = this.#batch;
    const bytes = this.#batchBytes;
    const [first] = batch;
    this.#batch = [];
    this.#batchBytes = 0;
    if (first === undefined || this.#failure !== null) {
      return;
    }
    const sent: Promise<void> = this.#options
      .handle(batch.map(({ item }) => item))
      .then((outcomes) => {
        batch.forEach((pending, at) => this.#count(pending, outcomes[at] ?? "stored"));
        this.#options.onBatch(batch.length);
      })
      .catch((error: unknown) => {
        this.counts.unknown += batch.length;
        this.#fail(first.position, error);
      })
      .finally(() => {
        this.#sending.delete(sent);
        this.#sendingBytes -= bytes;
        this.#endsMs = [...this.#endsMs, now()].slice(-smallBatchesMax);
      });
    this.#sending.add(sent);
    this.#sendingBytes += bytes;
  }

  #count({ item, id, position, isRepeated }: Pending, outcome: KeyOutcome): void {
    const { name, onConflict } = this.#options;
    this.#pendingIds.delete(id);
    if (outcome instanceof FlotillaError) {
      this.counts.unknown += outcome.applied === "unknown" ? 1 : 0;
      this.#fail(position, refusal(name, item, outcome));
    } else if (onConflict === "fail" && (isRepeated || outcome === "exists")) {
      const cause = isRepeated ? "is in the file twice" : "exists";
      const text = `${locationOf(name, item)}: the key ${quoted(item.key.toString())} ${cause}`;
      this.#fail(position, new Exit(exitCodes.preconditionFailed, text));
    } else if (isRepeated) {
      this.counts.repeated++;
    } else if (outcome === "exists" && onConflict === "skip") {
      this.counts.skipped++;
    } else {
      this.counts.stored++;
      this.counts.replaced += outcome === "exists" ? 1 : 0;
      this.counts.ungrouped += this.#options.isUngrouped(item) ? 1 : 0;
    }
  }

  #fail(position: number, error: unknown): void {
    if (this.#failure === null || position < this.#failure.position) {
      this.#failure = { position, error };
    }
  }
}

function locationOf(name: string, { line }: ImportItem): string {
  return line === 0 ? name : `${name}, line ${line}`;
}

/** Returns the error that ends the command when the cluster has not taken a key. */
export function refusal(name: string, item: ImportItem, error: FlotillaError): Exit {
  // The summary says how many outcomes are unknown, so the advice for a single key is left out.
  const { code, text } = describeFailure(new NotDoneError(error));
  return new Exit(code, `${locationOf(name, item)}, key ${quoted(item.key.toString())}: ${text}`);
}
