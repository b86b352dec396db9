import { readFile, rm, writeFile } from "node:fs/promises";
import { type GarbageSpan, spansMax } from "../disk/garbage-map.ts";

/**
 * Saves the spans of a `GarbageMap` for the next start. The file is only a hint, so it is not
 * synced, and a failure to write it is ignored.
 */
export async function saveGarbage(path: string, spans: readonly GarbageSpan[]): Promise<void> {
  const hex = (key: Uint8Array): string => Buffer.from(key).toString("hex");
  const lines = spans.map(({ gte, lt, bytes }) => `${hex(gte)} ${hex(lt)} ${Math.ceil(bytes)}\n`);
  const saved = lines.length === 0 ? rm(path, { force: true }) : writeFile(path, lines.join(""));
  await saved.catch(() => {});
}

/** Returns the saved spans. Leaves out lines that are malformed. */
export async function loadGarbage(path: string): Promise<readonly GarbageSpan[]> {
  const text = await readFile(path, "latin1").catch(() => "");
  return [...text.matchAll(/^([0-9a-f]*) ([0-9a-f]+) (\d{1,15})$/gm)]
    .slice(0, 2 * spansMax)
    .map(([, gte = "", lt = "", bytes]) => ({
      gte: Buffer.from(gte, "hex"),
      lt: Buffer.from(lt, "hex"),
      bytes: Number(bytes),
    }))
    .filter(({ gte, lt }) => Buffer.compare(gte, lt) < 0);
}
