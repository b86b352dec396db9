import assert from "node:assert/strict";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { readManifest } from "../../storage/leveldb/level-manifest.ts";
import { tablePath } from "../../storage/leveldb/table-checker.ts";

/** Returns the path of the largest table of the state in a data directory. */
export async function largestTable(data: string): Promise<string> {
  const store = join(data, "store");
  const [largest] = (await readManifest(store)).tables.toSorted((a, b) => b.bytes - a.bytes);
  assert.ok(largest !== undefined);
  return tablePath(store, largest);
}

/** Overwrites some bytes in the middle of a file. */
export async function damage(path: string): Promise<void> {
  await using file = await open(path, "r+");
  await file.write("damage", Math.floor((await file.stat()).size / 2));
}
