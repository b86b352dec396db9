// A file `recorded/NAME.br` is JSON, compressed with Brotli as a whole.
import { globSync, readFileSync } from "node:fs";
import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { brotliCompressSync, brotliDecompressSync, constants } from "node:zlib";

const recorded = join(import.meta.dirname, "recorded");

/** The content of each file of a folder, with one character for each byte. */
export type Files = Readonly<Record<string, string>>;

export function writeArchive(name: string, content: object): Promise<void> {
  const params = { [constants.BROTLI_PARAM_LGWIN]: constants.BROTLI_MAX_WINDOW_BITS };
  const bytes = brotliCompressSync(JSON.stringify(content), { params });
  return writeFile(join(recorded, `${name}.br`), bytes);
}

export function readArchive<Content>(name: string): Content {
  return JSON.parse(brotliDecompressSync(readFileSync(join(recorded, `${name}.br`))).toString());
}

/** Returns the releases that have an archive of this kind, such as `entries`. */
export function releasesWith(kind: string): readonly string[] {
  const names = globSync(`*.${kind}.br`, { cwd: recorded }).sort();
  return names.map((name) => name.replace(`.${kind}.br`, ""));
}

export async function readFiles(folder: string): Promise<Files> {
  const files: Record<string, string> = {};
  for (const entry of await readdir(folder, { recursive: true, withFileTypes: true })) {
    // LevelDB's messages contain paths, and the reserve only takes space.
    if (entry.isFile() && !/^(LOG|reserve)/.test(entry.name)) {
      const path = join(entry.parentPath, entry.name);
      files[relative(folder, path)] = await readFile(path, "latin1");
    }
  }
  return files;
}

export async function writeFiles(files: Files, folder: string): Promise<void> {
  for (const [name, content] of Object.entries(files)) {
    await mkdir(dirname(join(folder, name)), { recursive: true });
    await writeFile(join(folder, name), content, "latin1");
  }
}
