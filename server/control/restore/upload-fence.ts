import { clusterRefuses } from "../../base/api/errors.ts";
import { largeLimits } from "../../data/large/large-limits.ts";
import type { RestoreBatches } from "./batches.ts";

/** Time in which every upload from before a recovery expires, if nobody keeps it. */
const fenceMs = 2 * largeLimits.openMs;
const uploadsMax = 100_000;

/**
 * Keeps a restore by prefix from completing a large value whose chunks a recovery may have lost.
 * An upload does not say when it began. So for some time after a recovery, a node continues only
 * the uploads that it has opened itself since then.
 */
export class UploadFence {
  readonly #clock: () => number;
  #era: number | null = null;
  #endMs = -Infinity;
  readonly #opened = new Set<string>();

  constructor(clock: () => number) {
    this.#clock = clock;
  }

  /** Must be called with each tick, once the node has a cluster map. */
  follow(era: number): void {
    if (era !== (this.#era ?? era)) {
      this.#endMs = this.#clock() + fenceMs;
      this.#opened.clear();
    } else if (this.#opened.size > 0 && this.#clock() >= this.#endMs) {
      this.#opened.clear();
    }
    this.#era = era;
  }

  /** Throws if the records continue an upload that may be from before a recovery. */
  check({ parts, byShard }: RestoreBatches): void {
    if (this.#clock() >= this.#endMs) {
      return;
    }
    for (const part of parts) {
      if (part.type === "upload" && this.#opened.size < uploadsMax) {
        this.#opened.add(part.large.id);
      }
    }
    const keys = [...byShard.values()].flat().flatMap((load) => load.keys);
    const ids = [
      ...parts.flatMap((part) => (part.type === "chunk" ? part.id : [])),
      ...keys.flatMap(({ large }) => large?.id ?? []),
    ];
    if (!ids.every((id) => this.#opened.has(id))) {
      const detail =
        "a recovery may have lost parts of a large value; run `flotilla restore` again, through one node or in two minutes";
      throw clusterRefuses(detail);
    }
  }
}
