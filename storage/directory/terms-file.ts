import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { StoredTerms, TermStore } from "../../cluster/multiraft/interfaces/term-history.ts";
import type { ShardId } from "../../cluster/types.ts";
import { writeDurably } from "../disk/durable-file.ts";
import { lineOf, parseLines } from "./checked-lines.ts";

/** Pause between two writes. The elections of many shards then share one. */
const pauseMs = 100;

/**
 * Keeps the file `terms`, with one line for each replica. A missing line only weakens a check, so
 * damage and failed writes are ignored.
 */
export class TermsFile implements TermStore {
  readonly #path: string;
  readonly #terms: Map<ShardId, StoredTerms>;
  #isChanged = false;
  #isClosed = false;
  #writing: Promise<void> | null = null;

  private constructor(path: string, text: string) {
    this.#path = path;
    this.#terms = new Map(parseLines<[ShardId, StoredTerms]>(text));
  }

  static async open(directory: string): Promise<TermsFile> {
    const path = join(directory, "terms");
    return new TermsFile(path, await readFile(path, "utf8").catch(() => ""));
  }

  get(shard: ShardId): StoredTerms | undefined {
    return this.#terms.get(shard);
  }

  set(shard: ShardId, terms: StoredTerms | null): void {
    if (terms === null) {
      this.#terms.delete(shard);
    } else {
      this.#terms.set(shard, terms);
    }
    this.#isChanged = true;
    if (!this.#isClosed) {
      this.#writing ??= this.#writeAll();
    }
  }

  /** Waits for the last write. Can be called more than once. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#writing;
  }

  async #writeAll(): Promise<void> {
    while (this.#isChanged) {
      await sleep(this.#isClosed ? 0 : pauseMs);
      this.#isChanged = false;
      await writeDurably(this.#path, [...this.#terms].map(lineOf).join("")).catch(() => {});
    }
    this.#writing = null;
  }
}
