import { changedKey, idOf } from "../base/binary-keys.ts";
import { hasCode } from "../base/errors.ts";
import type { Entry } from "../base/values.ts";
import type { WatchEvent } from "../calls/keys/watch.ts";
import { loadWithRetries } from "../calls/large/load.ts";
import { peekEntry } from "../calls/shared/read.ts";
import type { Caller } from "../connection/caller.ts";

/**
 * Loads the large values of a mirror, within one limit for all of them. If a value is gone, it
 * takes the key's current large value, and ignores the events that lead up to that one.
 */
export class MirrorLoader {
  readonly #caller: Caller;
  readonly #signal: AbortSignal;
  /** The size of each loaded value. */
  readonly #sizes = new Map<string, number>();
  /** The revision of each key that is ahead of the watch. */
  readonly #ahead = new Map<string, bigint>();
  #freeBytes: number;

  constructor(caller: Caller, signal: AbortSignal, bytesMax = caller.largeBytesMax) {
    this.#caller = caller;
    this.#signal = signal;
    this.#freeBytes = bytesMax;
  }

  /** Forgets all keys, because they will arrive again. */
  reset(): void {
    [...this.#sizes.keys()].forEach((key) => this.#free(key));
    this.#ahead.clear();
  }

  /** Returns the entry after a change, null if there is none, or undefined to ignore it. */
  async entryAfter(event: Extract<WatchEvent, { key: string }>): Promise<Entry | null | undefined> {
    const key = idOf(changedKey(event));
    const ahead = this.#ahead.get(key);
    const { revision } = event.type === "put" ? event.entry : event;
    if (ahead !== undefined && BigInt(revision) <= ahead) {
      return undefined;
    }
    this.#ahead.delete(key);
    this.#free(key);
    let entry = event.type === "put" ? event.entry : null;
    const signal = this.#signal;
    while (entry?.large !== undefined) {
      await loadWithRetries(this.#caller, entry, { signal, largeBytesMax: this.#freeBytes });
      if (signal.aborted || this.#caller.closing.aborted) {
        return undefined;
      }
      if (entry.valueError === undefined) {
        this.#sizes.set(key, entry.large.sizeBytes);
        this.#freeBytes -= entry.large.sizeBytes;
      }
      if (!hasCode(entry.valueError, "value_gone")) {
        break;
      }
      // If this read fails, the event of the newer change still follows.
      const newer = await peekEntry(this.#caller, entry.keyBytes, { signal }).catch(
        () => false as const,
      );
      if (newer === false || newer?.revision === entry.revision) {
        break;
      }
      if (newer?.large === undefined) {
        // This change may be part of a transaction, so it must wait for its event.
        return undefined;
      }
      entry = newer;
      this.#ahead.set(key, BigInt(newer.revision));
    }
    return entry;
  }

  #free(key: string): void {
    this.#freeBytes += this.#sizes.get(key) ?? 0;
    this.#sizes.delete(key);
  }
}
