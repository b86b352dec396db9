import type { BackupKey } from "../../../../storage/backup/files/encryption.ts";
import {
  BackupError,
  isRefusedFile,
  refusedFileOrThrow,
} from "../../../../storage/backup/targets/backup-error.ts";
import {
  type BranchSignOfLife,
  type PromotionFacts,
  promotionFile,
  type PromotionRecord,
  readLastSigns,
  readPromotion,
  sourceIn,
  writePromotion,
} from "../../../../storage/backup/archive/promotion-record.ts";
import type { Target } from "../../../../storage/backup/targets/target.ts";
import type { Work } from "../schedule/store.ts";

/** A record in the target; see `readPromotion`. */
export type FoundPromotion = PromotionRecord & { readonly isProven: boolean };

/** The records of promotions in the target of one cluster. */
export class TargetPromotions {
  readonly #target: Target;
  readonly #key: BackupKey | null;
  readonly #clusterId: string;

  constructor(target: Target, key: BackupKey | null, clusterId: string) {
    this.#target = target;
    this.#key = key;
    this.#clusterId = clusterId;
  }

  /** Resolves to the record about this cluster, or to null. Rejects if the target is away. */
  async read(
    { signal }: Work,
    onUnusable: (problem: BackupError) => void,
    clusterId = this.#clusterId,
  ): Promise<FoundPromotion | null> {
    try {
      return await readPromotion(this.#target, clusterId, { key: this.#key, signal });
    } catch (error) {
      if (!(error instanceof BackupError) || (error.code === "target" && !isRefusedFile(error))) {
        throw error;
      }
      // Only a list tells a refused file from a target that refuses everything.
      const listing = await this.#target.list(signal);
      if (listing?.files.includes(promotionFile(clusterId)) === true) {
        onUnusable(error);
      }
      return null;
    }
  }

  /** Resolves to the last sign of life in each chain of this cluster, or to none if refused. */
  async lastSigns({ signal }: Work): Promise<readonly BranchSignOfLife[]> {
    const options = { keys: this.#key ? [this.#key] : [], signal };
    const signs = await readLastSigns(this.#target, this.#clusterId, options).catch(
      refusedFileOrThrow,
    );
    return signs instanceof BackupError ? [] : signs;
  }

  /**
   * Stores the record of this cluster's promotion, unless the target has it or that of a later
   * state. Resolves to false if the target has no chain of the source.
   */
  async storeUnlessKnown(facts: PromotionFacts, work: Work): Promise<boolean> {
    const found = await this.read(work, () => {}, sourceIn(facts.chain).cluster);
    const isLater =
      found !== null && (found.revision - facts.revision || found.state.at_ms - facts.pointMs) > 0;
    // A switchover that is run again opens the standby in another run.
    const isSame = found?.successor_id === facts.successor_id && found.revision === facts.revision;
    if (isLater || found?.id === facts.id || (isSame && found.closing > 0)) {
      return true;
    }
    const options = { key: this.#key, signal: work.signal };
    return (await writePromotion(this.#target, facts, options)) !== null;
  }
}
