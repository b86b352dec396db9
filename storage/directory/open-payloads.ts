import type { Databases } from "../disk/database.ts";
import { recordKind } from "../disk/keys.ts";
import type { StoreDamage } from "../leveldb/store-damage.ts";
import { dropReferences } from "../payloads/back-references.ts";
import type { PayloadFolder } from "../payloads/payload-folder.ts";
import { payloadLimits } from "../payloads/payload-limits.ts";
import { type PayloadDamage, PayloadStore } from "../payloads/payload-store.ts";
import type { DataDirectoryOptions } from "./directory-options.ts";
import type { DiskSpace } from "./disk-space.ts";

/** Number of files that are read at the same time, so that the disk is busy during a check. */
const readsAtOnce = 3;

/**
 * Opens the store in `payloads/`, and verifies its values. Adds damaged rows to `damage`, so
 * that the recovery quarantines their replicas. Throws StoreFailure `corrupt` if log entries are
 * damaged that other nodes cannot restore.
 */
export async function openPayloads(
  options: DataDirectoryOptions,
  { files, ...databases }: Databases & { readonly files: PayloadFolder },
  space: DiskSpace,
  damage: StoreDamage,
): Promise<PayloadStore> {
  const { progress = { checkedBytes: 0, totalBytes: 0 } } = options;
  // The collector needs free space for two files. A disk with less than two buffers counts as full.
  const fileBytesMax = Math.min(payloadLimits.fileBytesMax, space.limits.writeBufferBytes);
  const limits = options.payloadLimits ?? { ...payloadLimits, fileBytesMax };
  const store = new PayloadStore({ ...databases, files, limits });
  const listed = await store.list();
  progress.totalBytes += listed.reduce((sum, { bytes }) => sum + bytes, 0);
  const queue = listed.values();
  const damaged = new Map<number, PayloadDamage>();
  const check = async (): Promise<void> => {
    for (const { file, bytes } of queue) {
      const found = await store.verify(file);
      progress.checkedBytes += bytes;
      if (found !== null) {
        damaged.set(file, found);
      }
    }
  };
  await Promise.all(Array.from({ length: readsAtOnce }, check));
  const found = [...damaged.values()];
  const sentences = found.map(({ why }) => why);
  const keys = found.flatMap((each) => each.keys);
  if (found.some(({ isOfReferences }) => isOfReferences)) {
    damage.add(sentences, keys);
  } else if (
    keys.every(({ gte }) => gte[0] === recordKind.state) &&
    (await damage.mustKeep(keys))
  ) {
    // The node starts without these rows, so that the others can be saved.
    found.forEach((each) => each.rows.forEach((it) => damage.lost.add({ ...it, why: each.why })));
    return store;
  } else if (found.length > 0) {
    damage.addForThisStart(sentences, keys);
  }
  for (const [file, each] of damaged) {
    store.ignoreStates(each);
    // An unreadable file may take no link. The collector keeps it as long as the old state stays.
    await damage.keep(files.nameOf(file)).catch(() => {});
    if (each.isOfReferences) {
      // Their damage is recorded now. They belong to no replica, so no snapshot would replace them.
      await dropReferences(databases.state, file, "damaged");
    }
  }
  return store;
}
