import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Prng } from "./prng.ts";

/** Kinds of LevelDB files, with the pattern of their names. */
export const fileKinds = {
  table: /^\d+\.ldb$/,
  log: /^\d+\.log$/,
  manifest: /^MANIFEST-\d+$/,
  current: /^CURRENT$/,
} as const;
export type FileKind = keyof typeof fileKinds;

/** Returns the length of a file without the zeros at its end, which the store appends to logs. */
export function usedLength(file: Uint8Array): number {
  return file.findLastIndex((byte) => byte !== 0) + 1;
}

/**
 * Flips one random bit in the used part of the files of this kind. No process may be using the
 * store. Returns a description of the bit's place, or null if the files are empty.
 */
export async function flipBit(store: string, kind: FileKind, random: Prng): Promise<string | null> {
  const names = (await readdir(store)).filter((name) => fileKinds[kind].test(name)).sort();
  const files = await Promise.all(
    names.map(async (name) => {
      const bytes = await readFile(join(store, name));
      return { name, bytes, length: usedLength(bytes) };
    }),
  );
  let at = random.range(
    0,
    files.reduce((sum, { length }) => sum + length, 0),
  );
  for (const { name, bytes, length } of files) {
    if (at < length) {
      const bit = random.range(0, 8);
      bytes[at] = (bytes[at] ?? 0) ^ (1 << bit);
      await writeFile(join(store, name), bytes);
      return `bit ${bit} of byte ${at} of ${length} in ${name}`;
    }
    at -= length;
  }
  return null;
}
