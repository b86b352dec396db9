import { open, rename, rm } from "node:fs/promises";
import { dirname } from "node:path";

/** Replaces a file. After a crash, the file has either its old or its new content. */
export async function writeDurably(path: string, content: string | Uint8Array): Promise<void> {
  const draft = `${path}.new`;
  const file = await open(draft, "w");
  try {
    await file.writeFile(content);
    await file.sync();
  } catch (error) {
    // On a full disk, the draft would keep the last free bytes.
    await rm(draft, { force: true }).catch(() => {});
    throw error;
  } finally {
    await file.close();
  }
  await rename(draft, path);
  await syncDirectory(dirname(path));
}

/**
 * Syncs a directory, so that new and renamed files in it are durable. Does nothing on Windows,
 * which refuses to sync a directory.
 */
export async function syncDirectory(directory: string): Promise<void> {
  if (process.platform === "win32") {
    return;
  }
  const handle = await open(directory, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}
