import { readdir, stat } from "node:fs/promises";
import { sep } from "node:path";
import { processesFolder } from "../../storage/directory/process-directories.ts";
import { heldFolder } from "../../storage/leveldb/held-tables.ts";

/** Time without a change after which a table is complete, and has its place on the disk. */
const settledMs = 60_000;

/**
 * Measures the space that all files below a directory occupy on the disk. It skips files that the
 * store deletes meanwhile, and folders that cannot be read, such as `lost+found`. The directories
 * of further processes belong to other nodes, and do not count.
 */
export class DirectorySize {
  readonly #directory: string;
  /** The sizes of complete tables, by their paths. A large store has thousands of them. */
  #tables = new Map<string, number>();

  constructor(directory: string) {
    this.#directory = directory;
  }

  /** Resolves to the size in bytes. */
  async measure(): Promise<number> {
    const tables = new Map<string, number>();
    const bytes = await this.#sizeOfFolder(this.#directory, tables);
    this.#tables = tables;
    return bytes;
  }

  async #sizeOfFolder(
    folder: string,
    tables: Map<string, number>,
    counted?: ReadonlySet<number>,
  ): Promise<number> {
    let bytes = 0;
    const entries = await readdir(folder, { withFileTypes: true });
    for (const entry of entries.filter(({ name }) => counted?.has(Number(name)) !== true)) {
      const path = folder + sep + entry.name;
      const known = this.#tables.get(path);
      if (known !== undefined) {
        tables.set(path, known);
        bytes += known;
      } else if (entry.isFile()) {
        const found = await stat(path).catch(() => null);
        bytes += 512 * (found?.blocks ?? 0);
        if (found !== null && path.endsWith(".ldb") && Date.now() - found.mtimeMs > settledMs) {
          tables.set(path, 512 * found.blocks);
        }
      } else if (entry.isDirectory() && entry.name !== processesFolder) {
        // A second link takes space only if a scan keeps a table that LevelDB has deleted.
        const originals = entry.name === heldFolder ? entries : [];
        const numbers = new Set(
          originals.map(({ name }) => Number.parseInt(name, 10)).filter(Number.isInteger),
        );
        bytes += await this.#sizeOfFolder(path, tables, numbers).catch(() => 0);
      }
    }
    return bytes;
  }
}

/** Measures a directory once; see `DirectorySize`. */
export function sizeOfFiles(directory: string): Promise<number> {
  return new DirectorySize(directory).measure();
}
