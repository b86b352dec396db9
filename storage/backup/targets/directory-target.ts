import { randomBytes } from "node:crypto";
import { constants, type Dirent } from "node:fs";
import {
  lchown,
  link,
  lstat,
  mkdir,
  open,
  readdir,
  readFile,
  rename,
  rmdir,
  stat,
  unlink,
  type FileHandle,
} from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "../../../cluster/errors.ts";
import { measureSpace } from "../../directory/disk-space.ts";
import { syncDirectory } from "../../disk/durable-file.ts";
import { BackupError, causeOf, damaged } from "./backup-error.ts";
import { type FilePart, ownFolder, pathOf, type TargetListing, type Target } from "./target.ts";

const readBytes = 1024 * 1024;
/** Bytes between syncs. One sync of a whole file would stall a node on the same disk. */
const syncBytes = 16 * 1024 * 1024;
/** Errors of file systems without hard links, such as FAT and some network shares. */
const noLinks = ["EPERM", "ENOTSUP", "ENOSYS"];
/** Errors after which the server of a network share may still carry out the call. */
const lostAnswers = ["EIO", "ETIMEDOUT", "ESTALE", "EINTR"];
/** Space that a backup leaves free. A node on the same disk ends if one of its writes fails. */
const spare = { share: 1 / 16, bytesMax: 64 * 1024 * 1024 };
/** A file with this name marks a directory without backups as the right one. */
const markFile = "flotilla-backups";

/** The directory in which a cluster keeps its backups. */
export interface TargetRoot {
  readonly path: string;
  /** Whether the cluster has stored a backup there. A directory without any is a lost mount. */
  isInUse: boolean;
  /** Resolves to whether the system plans a file system for the path that it has not mounted. */
  readonly isUnmounted: (path: string) => Promise<boolean>;
}

/** A directory as a target. Only the owner may read the files and directories that it creates. */
export class DirectoryTarget implements Target {
  readonly name: string;
  readonly #root: TargetRoot | null;

  constructor(path: string, root: TargetRoot | null = null) {
    this.name = path;
    this.#root = root;
  }

  below(folder: string): Target {
    return new DirectoryTarget(pathOf(this, folder), this.#root);
  }

  above(): Target {
    return new DirectoryTarget(join(this.name, ".."));
  }

  async list(): Promise<TargetListing | null> {
    await this.#requireMount();
    try {
      const entries = await readdir(this.name, { withFileTypes: true });
      return {
        files: entries.filter((each) => !isFolder(each)).map(({ name }) => name),
        folders: entries.filter(isFolder).map(({ name }) => name),
      };
    } catch (error) {
      if (codeOf(error) === "ENOENT" && (await this.isLink())) {
        throw new BackupError("target", `${this.name} is a link that leads nowhere`, error);
      }
      return codeOf(error) === "ENOENT" ? null : fail(this.name, "read")(error);
    }
  }

  async *read(file: string, signal?: AbortSignal, part?: FilePart): AsyncGenerator<Uint8Array> {
    const path = pathOf(this, file);
    const failed = fail(path, "read");
    // Without O_NONBLOCK, opening a named pipe would wait for a writer.
    const handle = await open(path, constants.O_RDONLY | constants.O_NONBLOCK).catch(
      (error: unknown) => this.#requireMount().then(() => failed(error)),
    );
    try {
      if (!(await handle.stat().catch(failed)).isFile()) {
        throw damaged(path, "it is not a regular file");
      }
      for (let offset = part?.start ?? 0; ;) {
        signal?.throwIfAborted();
        const length = Math.min(readBytes, (part?.end ?? Infinity) - offset);
        const { buffer, bytesRead } = await handle
          .read(Buffer.allocUnsafe(length), 0, length, offset)
          .catch(failed);
        if (bytesRead === 0) {
          return;
        }
        offset += bytesRead;
        yield buffer.subarray(0, bytesRead);
      }
    } finally {
      await handle.close();
    }
  }

  async sizeOf(file: string): Promise<number> {
    const path = pathOf(this, file);
    return (await stat(path).catch(fail(path, "read"))).size;
  }

  async write(file: string, chunks: AsyncIterable<Uint8Array>): Promise<void> {
    await this.#requireMount();
    await createDirectory(this.name).catch(fail(this.name, "created"));
    await writeNew(pathOf(this, file), withSpaceCheck(pathOf(this, file), chunks));
    await syncDirectory(this.name).catch(fail(this.name, "written"));
  }

  async publish(file: string, content: Uint8Array): Promise<boolean> {
    const path = pathOf(this, file);
    const draft = `${path}.${randomBytes(8).toString("hex")}.draft`;
    await writeNew(draft, [content]);
    try {
      // Unlike `rename`, `link` never replaces a file.
      await link(draft, path);
    } catch (error) {
      if (noLinks.includes(codeOf(error))) {
        // A crash can leave a part of this file, which its checksum reveals.
        await writeNew(path, [content]);
      } else {
        await confirmLink(draft, path, content, error);
      }
    } finally {
      await unlink(draft).catch(() => {});
    }
    await syncDirectory(this.name).catch(async (error: unknown) => {
      await unlink(path).catch(() => {
        const message = `${path} may not be durable: ${causeOf(error)}`;
        throw new BackupError("unknown", message, error, path);
      });
      fail(path, "written")(error);
    });
    return true;
  }

  async replace(file: string, content: Uint8Array): Promise<void> {
    const path = pathOf(this, file);
    const draft = `${path}.${randomBytes(8).toString("hex")}.draft`;
    await writeNew(draft, [content]);
    await giveToOwner(draft, this.name);
    await rename(draft, path).catch(async (error: unknown) => {
      await unlink(draft).catch(() => {});
      fail(path, "written")(error);
    });
    await syncDirectory(this.name).catch(fail(path, "written"));
  }

  async remove(file: string): Promise<void> {
    const path = pathOf(this, file);
    try {
      await unlink(path);
      await syncDirectory(this.name);
    } catch (error) {
      if (codeOf(error) !== "ENOENT") {
        fail(path, "deleted")(error);
      }
    }
  }

  async isLink(): Promise<boolean> {
    const found = ownFolder.test(basename(this.name)) && (await lstat(this.name).catch(() => null));
    return Boolean(found && found.isSymbolicLink());
  }

  async prune(): Promise<void> {
    if (await this.isLink()) {
      return unlink(this.name).catch(fail(this.name, "deleted"));
    }
    // The directory stays if it has other files, or is a mount point.
    await rmdir(this.name).catch(() => {});
  }

  /** Throws if files would seem lost, or be written to the disk below a mount point. */
  async #requireMount(): Promise<void> {
    if (this.#root === null) {
      return;
    }
    const { path, isInUse, isUnmounted } = this.#root;
    if (await isUnmounted(path)) {
      throw new BackupError(
        "target",
        `${path} is on a file system of /etc/fstab that is not mounted: mount it, or remove its line there`,
      );
    }
    if (isInUse && (await lacksBackups(path))) {
      throw new BackupError(
        "target",
        `${path} has had backups, but has none now: mount it. If you have deleted them on purpose, create the file ${markFile} in it`,
      );
    }
  }
}

async function lacksBackups(path: string): Promise<boolean> {
  try {
    return !(await readdir(path)).some((name) => name === markFile || ownFolder.test(name));
  } catch (error) {
    return codeOf(error) === "ENOENT";
  }
}

/** Gives a file that root has written to the owner of its folder, so that the nodes can read it. */
async function giveToOwner(path: string, folder: string): Promise<void> {
  if (process.getuid?.() === 0) {
    // Some file systems have no owners, or refuse root.
    await stat(folder)
      .then(({ uid, gid }) => lchown(path, uid, gid))
      .catch(() => {});
  }
}

function isFolder(entry: Dirent): boolean {
  return entry.isDirectory() || (entry.isSymbolicLink() && ownFolder.test(entry.name));
}

/**
 * Throws unless a link exists although its call has failed. NFS repeats a call whose answer is
 * lost, and then reports the error of the repetition.
 */
async function confirmLink(
  draft: string,
  path: string,
  content: Uint8Array,
  error: unknown,
): Promise<void> {
  if ((await stat(draft).catch(() => null))?.nlink === 2) {
    return;
  }
  const found = await readFile(path).catch(codeOf);
  if (typeof found !== "string" && found.equals(content)) {
    return;
  }
  // The client's cache may still say that a file is missing which the server has reported.
  const mayExist = codeOf(error) === "EEXIST" || lostAnswers.includes(codeOf(error));
  if (typeof found === "string" && (found !== "ENOENT" || mayExist)) {
    const message = `${path} may have been written: ${causeOf(error)}`;
    throw new BackupError("unknown", message, error, path);
  }
  fail(path, "written")(error);
}

/** Passes the chunks of a file on. Throws before one that would take the last space of the disk. */
async function* withSpaceCheck(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    const disk = await measureSpace(dirname(path)).catch(() => null);
    const spareBytes = Math.min(spare.bytesMax, spare.share * (disk?.sizeBytes ?? 0));
    if (disk !== null && disk.freeBytes - chunk.length < spareBytes) {
      const kept = `the last ${(spareBytes / 2 ** 20).toFixed(1)} MiB, which a node may need`;
      const message = `${path} cannot be written: no space left on device, except ${kept}`;
      throw new BackupError("target", message, undefined, path);
    }
    yield chunk;
  }
}

/**
 * Creates a directory with its parents, and makes their names durable. The option `recursive` of
 * `mkdir` would never return where an existing parent refuses children with ENOENT.
 */
async function createDirectory(path: string): Promise<void> {
  const parent = dirname(path);
  try {
    await mkdir(path, 0o700).catch(async (error: unknown) => {
      if (codeOf(error) !== "ENOENT" || parent === path) {
        throw error;
      }
      await createDirectory(parent);
      await mkdir(path, 0o700);
    });
    await syncDirectory(parent);
  } catch (error) {
    if (codeOf(error) !== "EEXIST") {
      throw error;
    }
  }
}

/** Writes and syncs a file that must not exist yet. Deletes it after a failure. */
async function writeNew(
  path: string,
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): Promise<void> {
  const failed = fail(path, "written");
  const handle: FileHandle = await open(path, "wx", 0o600).catch(failed);
  try {
    let unsynced = 0;
    for await (const chunk of chunks) {
      await handle.writeFile(chunk).catch(failed);
      if ((unsynced += chunk.length) >= syncBytes) {
        unsynced = 0;
        await handle.datasync().catch(failed);
      }
    }
    await handle.sync().catch(failed);
    await handle.close().catch(failed);
  } catch (error) {
    await handle.close().catch(() => {});
    await unlink(path).catch(() => {});
    throw error;
  }
}

/** Returns a function that throws an error of the system as a `BackupError`. */
function fail(
  path: string,
  action: "read" | "written" | "created" | "deleted",
): (error: unknown) => never {
  return (error) => {
    const isMissing = action === "read" && codeOf(error) === "ENOENT";
    const isTaken = action === "written" && codeOf(error) === "EEXIST";
    const code = isMissing ? "missing" : isTaken ? "exists" : "target";
    throw new BackupError(code, `${path} cannot be ${action}: ${causeOf(error)}`, error, path);
  };
}
