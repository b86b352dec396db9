import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Prng } from "../support/prng.ts";

/** The state of a file at its last sync. */
interface Synced {
  readonly size: number;
  /** How far LevelDB had written. A log has zeros from there to its end. */
  readonly position: number;
}

const pageBytes = 4096;

/**
 * Changes the files of a store as a power failure would. Truncates them to the length that they had
 * at their last sync, or to a random length between this length and the current one. In logs, pages
 * that were overwritten since the sync can get their zeros back, in any order. Returns the number
 * of lost bytes that are not zeros.
 */
export async function forgetUnsynced(store: string, ledger: string, random: Prng): Promise<number> {
  const synced = new Map<string, Synced>();
  for (const line of (await readFile(ledger, "utf8")).split("\n")) {
    const [size, position, ...path] = line.split(" ");
    synced.set(path.join(" "), { size: Number(size), position: Number(position) });
  }
  let forgotten = 0;
  for (const name of await readdir(store).catch(() => [])) {
    // LevelDB writes all other files under a temporary name, syncs and renames them, so they are
    // never incomplete.
    if (!/\.(log|ldb|payloads)$|^MANIFEST/.test(name)) {
      continue;
    }
    const path = join(store, name);
    const bytes = await readFile(path);
    const { size, position } = synced.get(path) ?? { size: 0, position: 0 };
    const losesAll = random.chance(0.5);
    const kept = bytes.subarray(0, losesAll ? size : random.range(size, bytes.length + 1));
    forgotten += dataBytesOf(bytes);
    for (let page = 0; name.endsWith(".log") && page < size; page += pageBytes) {
      if (losesAll || random.chance(0.5)) {
        kept.subarray(Math.max(page, position), page + pageBytes).fill(0);
      }
    }
    if (name.endsWith(".payloads") && random.chance(0.5)) {
      kept.subarray(size, size + pageBytes).fill(0);
    }
    forgotten -= dataBytesOf(kept);
    await writeFile(path, kept);
  }
  return forgotten;
}

function dataBytesOf(bytes: Buffer): number {
  return bytes.reduce((count, byte) => count + (byte === 0 ? 0 : 1), 0);
}
