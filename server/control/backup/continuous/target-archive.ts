import { listBackups } from "../../../../storage/backup/catalog.ts";
import {
  type Chain,
  chainIn,
  chainName,
  listChains,
  listSegments,
  segmentTarget,
} from "../../../../storage/backup/chains.ts";
import { openSegment } from "../../../../storage/backup/continuous/open-segment.ts";
import { batchesOf, outlineOf } from "../../../../storage/backup/continuous/read-segments.ts";
import { takenAtMs } from "../../../../storage/backup/timeline.ts";
import { allKeysOf } from "../../../../storage/backup/counts.ts";
import type { BackupKey } from "../../../../storage/backup/encryption.ts";
import { BackupError, hasCode } from "../../../../storage/backup/failure.ts";
import { manifestFile } from "../../../../storage/backup/manifest.ts";
import type { Target } from "../../../../storage/backup/target.ts";
import { writeBackup } from "../../../../storage/backup/write.ts";
import { numberOf } from "../schedule/retention.ts";
import type { Work } from "../schedule/store.ts";
import type { ArchiveStore, StoredSegment } from "./store.ts";

/** Returns the store for the chains of a cluster in a target. */
export function archiveIn(parent: Target, key: BackupKey | null, clusterId: string): ArchiveStore {
  // The id of a cluster consists of hexadecimal digits.
  const chainOf = (number: number) => chainIn(parent, chainName(clusterId, number)) as Chain;
  return {
    async newestChain(work) {
      const all = await listChains(parent, work.signal);
      const chain = all.findLast(({ cluster }) => clusterId.startsWith(cluster));
      return { chain: chain?.number ?? 0, last: chain ? await lastOf(chain, key, work) : null };
    },
    async newestBase({ signal }) {
      const listed = await listBackups(
        parent,
        signal,
        (name) => numberOf(name, clusterId) !== null,
      );
      const bases = listed.flatMap(({ name, manifest }) => {
        const { lowest_revision: lowestRevision = -1, revision = 0, counts } = manifest ?? {};
        return counts ? { name, lowestRevision, revision, keys: allKeysOf(counts) } : [];
      });
      return bases.sort((a, b) => a.lowestRevision - b.lowestRevision).at(-1) ?? null;
    },
    has({ chain, number }, base, { signal }) {
      const targets = [
        segmentTarget(chainOf(chain), number),
        ...(base ? [parent.below(base.name)] : []),
      ];
      return Promise.all(targets.map((each) => each.sizeOf(manifestFile, signal))).then(
        () => true,
        (error: unknown) => (hasCode(error, "missing") ? false : Promise.reject(error)),
      );
    },
    async append({ chain, number }, stream, { signal, onProgress }) {
      await writeBackup(segmentTarget(chainOf(chain), number), stream, {
        key,
        signal,
        onKeys: onProgress,
      });
    },
  };
}

async function lastOf(
  chain: Chain,
  key: BackupKey | null,
  work: Work,
): Promise<StoredSegment | null> {
  // A writer that was killed has left the last folder without a manifest.
  for (const number of (await listSegments(chain, work.signal)).slice(-2).reverse()) {
    try {
      const segment = await openSegment(chain, number, { key, signal: work.signal });
      const { manifest, state } = await outlineOf(
        segment.manifest,
        batchesOf(segment),
        work.onProgress,
      );
      const { revision } = manifest;
      return { chain: chain.number, number, revision, takenAtMs: takenAtMs(manifest), state };
    } catch (error) {
      if (!(error instanceof BackupError) || error.code === "target") {
        throw error;
      }
      if (error.code !== "missing") {
        break;
      }
    }
  }
  return null;
}
