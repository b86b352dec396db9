import { allKeysOf } from "../../../../storage/backup/records/counts.ts";
import { dirname, resolve } from "node:path";
import { deleteBackup, listBackups } from "../../../../storage/backup/files/catalog.ts";
import { listChains, listSegmentPage } from "../../../../storage/backup/archive/chains.ts";
import { scanArchive } from "../../../../storage/backup/archive/archive.ts";
import { expireSegments } from "../../../../storage/backup/continuous/expiry.ts";
import { type BackupKey, readKeyFile } from "../../../../storage/backup/files/encryption.ts";
import { type Inventory, takeInventory } from "../../../../storage/backup/archive/inventory.ts";
import { storedBytesOf } from "../../../../storage/backup/files/manifest.ts";
import {
  DirectoryTarget,
  type TargetRoot,
} from "../../../../storage/backup/targets/directory-target.ts";
import { openTarget, parseTarget } from "../../../../storage/backup/targets/open-target.ts";
import { acceptingLoss } from "../../../../storage/backup/partial.ts";
import { readBackup } from "../../../../storage/backup/read.ts";
import { ownFolder, type Target } from "../../../../storage/backup/targets/target.ts";
import { writeBackup } from "../../../../storage/backup/write.ts";
import { systemTimers } from "../../../base/runtime/timers.ts";
import { type BackupStore, type StoredBackup, PartlyStored } from "./store.ts";

/** A store, with the target and the key that continuous backup shares. */
type TargetStore = BackupStore & { readonly parent: Target; readonly key: BackupKey | null };

/**
 * The wait of a caller for an inventory, the time limit of its work, the pause before the next one,
 * and the time for which the result of a slow one is kept.
 */
const inventoryMs = { wait: 8000, work: 120_000, reuse: 2000, keep: 5 * 60_000 };

/**
 * Returns the store for a directory or an S3 address. Rejects if the address or the key file is
 * wrong. It does not touch the target, so an outage of the target cannot stop a node.
 */
export async function openStore(
  text: string,
  keyFile: string | null,
  isUnmounted: TargetRoot["isUnmounted"],
): Promise<TargetStore> {
  const key = keyFile === null ? null : await readKeyFile(keyFile);
  if (parseTarget(text) !== null) {
    return storeIn(await openTarget(text), key);
  }
  const root = { path: resolve(text), isInUse: false, isUnmounted };
  return {
    ...storeIn(new DirectoryTarget(root.path, root), key),
    onStored: (target) => void (root.isInUse = dirname(target) === root.path),
  };
}

/** Returns the store for a target. */
export function storeIn(parent: Target, key: BackupKey | null): TargetStore {
  return {
    parent,
    key,
    targetOf: (name) => parent.below(name).name,
    async write(name, stream, { signal, onProgress }) {
      const namespaces: string[] = [];
      const onNamespace = (each: string): void => void namespaces.push(each);
      const [target, lost] = [parent.below(name), [] as string[]];
      await writeBackup(
        target,
        acceptingLoss(stream, (text) => lost.push(text)),
        {
          isPartial: () => lost.length > 0,
          key,
          signal,
          onKeys: onProgress,
          onNamespace,
        },
      );
      if (lost.length > 0) {
        throw new PartlyStored(`${target.name} has only the other keys, because ${lost.join()}`);
      }
      return namespaces;
    },
    async verify(name, { signal, onProgress }) {
      const backup = await readBackup(parent.below(name), { key, signal });
      for await (const _ of backup.batches()) {
        onProgress();
      }
      return { bytes: storedBytesOf(backup.manifest), keys: allKeysOf(backup.manifest.counts) };
    },
    async list(isWanted, { signal, onProgress }) {
      const listed = await listBackups(parent, signal, (name) => {
        onProgress();
        return isWanted(name);
      });
      return listed.map(({ name, manifest, problem }): StoredBackup => {
        if (manifest === null) {
          return { name, state: problem?.code === "missing" ? "incomplete" : "unreadable" };
        }
        const { cluster_id: clusterId, counts, revision } = manifest;
        return { name, state: "complete", clusterId, keys: allKeysOf(counts), revision };
      });
    },
    async expireChains(expiry, work) {
      const options = { cluster: expiry.clusterId, keys: key ? [key] : [], signal: work.signal };
      const hasChains = (await listChains(parent, work.signal)).length > 0;
      return hasChains
        ? expireSegments(await scanArchive(parent, options), expiry, work)
        : { needed: [], foreign: [] };
    },
    hasKeys: () => hasKeys(parent, AbortSignal.timeout(inventoryMs.work)),
    inventory: sharedInventory(parent),
    delete: (name, { signal }) => deleteBackup(parent.below(name), signal),
  };
}

async function hasKeys(parent: Target, signal: AbortSignal): Promise<boolean> {
  for (const chain of await listChains(parent, signal)) {
    // A chain begins with an empty segment.
    if ((await listSegmentPage(chain, 1, signal)).numbers.length > 0) {
      return true;
    }
  }
  // Other folders may be unreadable, too, such as `lost+found`.
  return (await listBackups(parent, signal)).some(({ name, manifest, problem }) =>
    manifest === null
      ? problem?.code !== "missing" && (problem?.code !== "target" || ownFolder.test(name))
      : allKeysOf(manifest.counts) > 0,
  );
}

/**
 * Callers share one reading, so that they cannot pile up calls to a target that hangs. If the last
 * one took longer than a caller waits, callers get its result while the next one runs.
 */
function sharedInventory(parent: Target): BackupStore["inventory"] {
  let reading: Promise<Inventory> | null = null;
  let expiresMs = 0;
  let slow: { readonly inventory: Inventory; readonly untilMs: number } | null = null;
  const read = (): Promise<Inventory> => {
    const startedMs = performance.now();
    const result = takeInventory(parent, AbortSignal.timeout(inventoryMs.work));
    const onEnd = (inventory: Inventory | null): void => {
      const nowMs = performance.now();
      expiresMs = nowMs + inventoryMs.reuse;
      const isSlow = nowMs - startedMs >= inventoryMs.wait;
      slow = isSlow && inventory ? { inventory, untilMs: nowMs + inventoryMs.keep } : null;
    };
    expiresMs = Infinity;
    void result.then(onEnd, () => onEnd(null));
    return result;
  };
  return async () => {
    if (reading === null || performance.now() >= expiresMs) {
      reading = read();
    }
    if (slow !== null && performance.now() < slow.untilMs) {
      return { target: parent.name, ...slow.inventory };
    }
    const late = Promise.withResolvers<never>();
    const timer = systemTimers.after(inventoryMs.wait, () =>
      late.reject(new Error(`${parent.name} is slow, or does not answer`)),
    );
    const inventory = await Promise.race([reading, late.promise]).finally(() => timer.cancel());
    return { target: parent.name, ...inventory };
  };
}
