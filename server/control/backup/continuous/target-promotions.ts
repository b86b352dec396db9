import type { BackupKey } from "../../../../storage/backup/files/encryption.ts";
import { BackupError, isRefusedFile } from "../../../../storage/backup/targets/backup-error.ts";
import {
  type PromotionFacts,
  promotionFile,
  type PromotionRecord,
  readPromotion,
  sourceIn,
  writePromotion,
} from "../../../../storage/backup/archive/promotion-record.ts";
import type { Target } from "../../../../storage/backup/targets/target.ts";
import type { Work } from "../schedule/store.ts";

/** A promotion record. `isProven` is false if this cluster's backup key has not signed it. */
export type FoundPromotion = PromotionRecord & { readonly isProven: boolean };

/**
 * Reads and writes promotion records in the backup target (a directory or bucket). When a standby
 * is promoted, it leaves such a record for its source cluster. The source closes when it finds the
 * record, so that the two do not both accept writes.
 */
export class TargetPromotions {
  readonly #target: Target;
  readonly #key: BackupKey | null;
  readonly #clusterId: string;

  constructor(target: Target, key: BackupKey | null, clusterId: string) {
    this.#target = target;
    this.#key = key;
    this.#clusterId = clusterId;
  }

  /** Resolves to null if the record is absent or unusable. Rejects if the target is unreachable. */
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
      // Access may be denied to this file or to the whole target. In the latter case, `list`
      // throws.
      const listing = await this.#target.list(signal);
      if (listing?.files.includes(promotionFile(clusterId)) === true) {
        onUnusable(error);
      }
      return null;
    }
  }

  /**
   * Stores the record of this cluster's own promotion, unless the target already has it, or has one
   * for a later state of the source.
   */
  async storeUnlessKnown(facts: PromotionFacts, work: Work): Promise<void> {
    const found = await this.read(work, () => {}, sourceIn(facts.chain).cluster);
    const isLater =
      found !== null && (found.revision - facts.revision || found.state.at_ms - facts.pointMs) > 0;
    // A repeated command has a new id, but the same successor and revision.
    const isSame = found?.successor_id === facts.successor_id && found.revision === facts.revision;
    if (!isLater && !isSame && found?.id !== facts.id) {
      await writePromotion(this.#target, facts, { key: this.#key, signal: work.signal });
    }
  }
}
