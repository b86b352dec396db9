import { syncBuiltinESMExports } from "node:module";
import zlib from "node:zlib";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import {
  type FilePart,
  pathOf,
  type Target,
  type TargetListing,
} from "../../../storage/backup/targets/target.ts";

// The thread pool would end its work at no fixed step of a run.
for (const [name, run] of [
  ["gzip", zlib.gzipSync],
  ["gunzip", zlib.gunzipSync],
] as const) {
  const call = (input: Buffer, options: object, done: (...result: unknown[]) => void): void => {
    try {
      done(null, run(input, { ...options, chunkSize: 4096 }));
    } catch (error) {
      done(error);
    }
  };
  Object.defineProperty(zlib, name, { value: call });
}
syncBuiltinESMExports();

/** Runs one request to a target. It may delay it, refuse it, or lose its answer. */
export type Gate = <T>(
  kind: "list" | "read" | "write" | "publish" | "remove",
  effect: () => T,
) => Promise<T>;

/** A folder with its files and folders. */
type Folder = Map<string, Buffer | Folder>;

const pageNames = 1000;

/** A target in memory, without threads or timers, so that runs repeat. It pages like a bucket. */
export class MemoryTarget implements Target {
  readonly #root: Folder;
  readonly #path: readonly string[];
  readonly #gate: Gate;

  constructor(root: Folder = new Map(), path: readonly string[] = [], gate?: Gate) {
    [this.#root, this.#path] = [root, path];
    this.#gate = gate ?? (async (_kind, effect) => effect());
  }

  get name(): string {
    return ["/archive", ...this.#path].join("/");
  }

  /** Returns the same files, as somebody sees them whose requests pass a gate. */
  behind(gate: Gate): MemoryTarget {
    return new MemoryTarget(this.#root, this.#path, gate);
  }

  /** Returns the paths of all files below this folder, in order. */
  paths(): string[] {
    return [...(this.#folder() ?? [])]
      .flatMap(([name, it]) =>
        it instanceof Map
          ? this.below(name)
              .paths()
              .map((path) => `${name}/${path}`)
          : name,
      )
      .sort();
  }

  /** Deletes a file or a folder at once. */
  lose(path: string): void {
    const [folder, name] = this.#split(path);
    folder.#folder()?.delete(name);
  }

  /** Changes a byte of a file. */
  damage(path: string): void {
    const [folder, name] = this.#split(path);
    const content = Buffer.from(folder.#file(name));
    content.writeUInt8(content.readUInt8(content.length >> 1) ^ 1, content.length >> 1);
    folder.#folder()?.set(name, content);
  }

  below(folder: string): MemoryTarget {
    return new MemoryTarget(this.#root, [...this.#path, folder], this.#gate);
  }

  above(): Target | null {
    const path = this.#path.slice(0, -1);
    return this.#path.length === 0 ? null : new MemoryTarget(this.#root, path, this.#gate);
  }

  list(_signal?: AbortSignal, after?: string): Promise<TargetListing | null> {
    return this.#gate("list", () => {
      const entries = [...(this.#folder() ?? [])];
      const files = entries.filter(([, it]) => !(it instanceof Map)).map(([name]) => name);
      const all = entries.filter(([, it]) => it instanceof Map).map(([name]) => name);
      const folders = all.filter((name) => `${name}/` > (after ?? "")).sort();
      const isCut = after !== undefined && folders.length > pageNames;
      const page = isCut ? folders.slice(0, pageNames) : folders;
      return entries.length === 0 ? null : { files, folders: page, isCut };
    });
  }

  async *read(file: string, _signal?: AbortSignal, part?: FilePart): AsyncGenerator<Uint8Array> {
    yield await this.#gate("read", () => this.#file(file).subarray(part?.start, part?.end));
  }

  sizeOf(file: string): Promise<number> {
    return this.#gate("read", () => this.#file(file).length);
  }

  async write(file: string, chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const parts: Uint8Array[] = [];
    for await (const chunk of chunks) {
      parts.push(chunk);
    }
    await this.replace(file, Buffer.concat(parts));
  }

  publish(file: string, content: Uint8Array): Promise<boolean> {
    return this.#gate("publish", () => {
      if (this.#folder()?.has(file)) {
        throw new BackupError("exists", `${pathOf(this, file)} exists`);
      }
      return Boolean(this.#folder(true)?.set(file, Buffer.from(content)));
    });
  }

  replace(file: string, content: Uint8Array): Promise<void> {
    return this.#gate("write", () => void this.#folder(true)?.set(file, Buffer.from(content)));
  }

  remove(file: string): Promise<void> {
    return this.#gate("remove", () => void this.#folder()?.delete(file));
  }

  async prune(): Promise<void> {
    if (this.#folder()?.size === 0 && this.#path.length > 0) {
      new MemoryTarget(this.#root).lose(this.#path.join("/"));
    }
  }

  #split(path: string): readonly [MemoryTarget, string] {
    const names = [...this.#path, ...path.split("/")];
    return [new MemoryTarget(this.#root, names.slice(0, -1)), names.at(-1) ?? ""];
  }

  #file(name: string): Buffer {
    const content = this.#folder()?.get(name);
    if (content === undefined || content instanceof Map) {
      throw new BackupError("missing", `${pathOf(this, name)} cannot be read: no such file`);
    }
    return content;
  }

  #folder(mustExist = false): Folder | undefined {
    let folder: Folder | undefined = this.#root;
    for (const name of this.#path) {
      if (mustExist && !folder?.has(name)) {
        folder?.set(name, new Map());
      }
      const next: Buffer | Folder | undefined = folder?.get(name);
      folder = next instanceof Map ? next : undefined;
    }
    return folder;
  }
}
