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

/** A promotion record. `isProven` is false if this cluster's backup key has not signed it. */
export type FoundPromotion = PromotionRecord & { readonly isProven: boolean };

/**
 * Reads and writes promotion records in the backup target (a directory or bucket). When a standby
 * is promoted, it leaves such a record for its source cluster. A source that was unreachable finds
 * the record when it returns, and closes itself, so that the two do not both accept writes.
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

  /** Resolves to this cluster's last heartbeat in each backup chain. Empty if access is denied. */
  async readLastSigns({ signal }: Work): Promise<readonly BranchSignOfLife[]> {
    const options = { keys: this.#key ? [this.#key] : [], signal };
    const signs = await readLastSigns(this.#target, this.#clusterId, options).catch(
      refusedFileOrThrow,
    );
    return signs instanceof BackupError ? [] : signs;
  }

  /**
   * Stores the record of this cluster's own promotion, unless the target already has it, or has one
   * for a later state of the source. Resolves to false if the target has no chain of the source.
   */
  async storeUnlessKnown(facts: PromotionFacts, work: Work): Promise<boolean> {
    const found = await this.read(work, () => {}, sourceIn(facts.chain).cluster);
    const isLater =
      found !== null && (found.revision - facts.revision || found.state.at_ms - facts.pointMs) > 0;
    // A repeated switchover (`closing > 0`) has a new id, but the same successor and revision.
    const isSame = found?.successor_id === facts.successor_id && found.revision === facts.revision;
    if (isLater || found?.id === facts.id || (isSame && found.closing > 0)) {
      return true;
    }
    const options = { key: this.#key, signal: work.signal };
    return (await writePromotion(this.#target, facts, options)) !== null;
  }
}
