import { hasCode } from "../../../../storage/backup/failure.ts";
import { isRestoring } from "../../../../storage/commands/restore-commands.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import { type FeedSource, Gap } from "./feed-reader.ts";
import { SegmentWriter } from "./segment-writer.ts";
import type { ArchiveStore, StoredBase, StoredSegment } from "./store.ts";
import { gapAfter, isUnchanged, surveyCluster } from "./survey.ts";

/** Number of changes from which a chain wants a new base, unless the last one has more keys. */
const changesPerBaseMin = 4_000_000;

/** Continues the chain of a cluster, as long as this node leads the meta shard. */
export class ChainHolder {
  readonly #core: NodeCore;
  readonly #feeds: FeedSource;
  readonly #store: ArchiveStore;
  /** The number of the newest chain. Null if the target must be read again. */
  #chain: number | null = null;
  #last: StoredSegment | null = null;
  /** The newest backup, and the last scheduled one that the ledger had before it was looked for. */
  #base: { readonly found: StoredBase | null; readonly scheduled: string | undefined } | null =
    null;

  constructor(core: NodeCore, feeds: FeedSource, store: ArchiveStore) {
    this.#core = core;
    this.#feeds = feeds;
    this.#store = store;
  }

  /** The last segment of the chain, or null if a new chain must begin. */
  get last(): StoredSegment | null {
    return this.#last;
  }

  /** The newest backup, if the chain continues it. */
  get base(): StoredBase | null {
    const found = this.#base?.found ?? null;
    return found && found.lowestRevision >= (this.#last?.state.firstRevision ?? Infinity)
      ? found
      : null;
  }

  get needsBase(): boolean {
    const { base, last } = this;
    const changes = last?.state.baseRevision === base?.revision ? last?.state.changesSinceBase : 0;
    const isOutgrown = (changes ?? 0) > Math.max(changesPerBaseMin, base?.keys ?? 0);
    return last !== null && this.#knowsBase && (base === null || isOutgrown);
  }

  get #knowsBase(): boolean {
    return (
      this.#base !== null && this.#base.scheduled === this.#core.meta.backups.scheduled?.target
    );
  }

  /**
   * Stores the next segment, unless nothing has changed. When it resolves, the chain has all
   * changes that were acknowledged before the call. After a `Gap`, the next call begins a chain.
   */
  async advance(work: Work): Promise<void> {
    const { meta } = this.#core;
    if (!(await meta.confirm()) || !meta.isLedHere()) {
      throw new Error("shard 0 has no majority");
    }
    if (isRestoring(meta.restore)) {
      throw new Error("a restore is not complete");
    }
    try {
      await this.#extend(await this.#readTarget(work), work);
    } catch (error) {
      this.#last = error instanceof Gap ? null : this.#last;
      this.#chain = hasCode(error, "exists") || hasCode(error, "unknown") ? null : this.#chain;
      throw error;
    }
  }

  /** Finds the end of the chain and its base. Resolves to the number of the newest chain. */
  async #readTarget(work: Work): Promise<number> {
    const [store, known] = [this.#store, this.#last];
    if (known !== null && !(await store.has(known, this.base, work))) {
      [this.#chain, this.#base] = [null, null];
    }
    if (this.#chain === null) {
      const { chain, last } = await store.newestChain(work);
      // A new chain never gets the name of one that has vanished.
      [this.#chain, this.#last] = [Math.max(chain, known?.chain ?? 0), last];
      if ((known !== null || chain > 0) && (last === null || last.chain < this.#chain)) {
        throw new Gap("the last segment in the target is missing or cannot be read");
      }
    }
    if (!this.#knowsBase) {
      const scheduled = this.#core.meta.backups.scheduled?.target;
      this.#base = { found: await store.newestBase(work), scheduled };
    }
    return this.#chain;
  }

  async #extend(chain: number, work: Work): Promise<void> {
    const { last, base } = this;
    const survey = await surveyCluster(this.#core, this.#feeds, work.signal);
    const gap = last && gapAfter(last, survey);
    if (gap !== null) {
      throw gap;
    }
    // A segment follows each base, so that the target shows that the chain continues it.
    if (last === null || (base?.revision ?? 0) >= last.revision || !isUnchanged(last, survey)) {
      const place = last ? { chain, number: last.number + 1 } : { chain: chain + 1, number: 1 };
      const writer = new SegmentWriter(
        this.#core,
        this.#feeds,
        { place, last, base, survey },
        work,
      );
      [this.#last, this.#chain] = [await writer.write(this.#store), place.chain];
    }
  }
}
