import { readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";

const fileName = "peers";

/**
 * Saves the peer addresses of the other nodes. A starting node needs them before it has opened the
 * store with the cluster map. The file is only a hint, so it is not synced.
 */
export async function savePeers(directory: string, addresses: readonly string[]): Promise<void> {
  const path = join(directory, fileName);
  await writeFile(`${path}.new`, addresses.map((address) => `${address}\n`).join(""));
  await rename(`${path}.new`, path);
}

/** Returns the saved addresses, or none if the file cannot be read. */
export async function loadPeers(directory: string): Promise<readonly string[]> {
  const text = await readFile(join(directory, fileName), "utf8").catch(() => "");
  return text.split("\n").filter((line) => line !== "");
}
