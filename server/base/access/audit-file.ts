import { appendFile, open } from "node:fs/promises";
import type { LostLines } from "../../../cluster/daemon/line-output.ts";

/** Maximum number of characters that wait for a slow disk. */
const waitingCharactersMax = 4 * 1024 * 1024;
const mode = 0o600;

/** Receives the lines of an audit log. */
export interface AuditOutput {
  /** Writes a line, without making the request wait for the disk. */
  readonly write: (line: string) => void;
  /** Resolves when everything has been written. */
  readonly flush: () => Promise<void>;
}

/** Appends lines to a file. It reopens the file for each write, so renaming rotates it. */
export class AuditFile implements AuditOutput {
  readonly #path: string;
  readonly #lost: LostLines;
  #waiting: string[] = [];
  #waitingCharacters = 0;
  #writing: Promise<void> | null = null;
  /** Creations run one at a time, because in a dead mount they would block all threads. */
  #creating = Promise.resolve();
  /** Whether the last write has left a part of a line. */
  #isTorn = false;

  /** `lost` counts the lines that cannot be written. */
  constructor(path: string, lost: LostLines) {
    this.#path = path;
    this.#lost = lost;
  }

  /** Creates the file if it is missing. Rejects if it cannot be written, except on a full disk. */
  async create(): Promise<void> {
    const append = (): Promise<void> => appendFile(this.#path, "", { mode });
    this.#creating = this.#creating.then(append, append);
    await this.#creating.catch((error: NodeJS.ErrnoException) => {
      if (error.code !== "ENOSPC" && error.code !== "EDQUOT") {
        throw error;
      }
    });
  }

  readonly write = (line: string): void => {
    if (this.#waitingCharacters + line.length > waitingCharactersMax) {
      this.#lost.add(1, "the disk is too slow for the audit log");
      return;
    }
    this.#waiting.push(line);
    this.#waitingCharacters += line.length;
    this.#writing ??= this.#writeAll();
  };

  readonly flush = async (): Promise<void> => {
    await this.#writing;
  };

  async #writeAll(): Promise<void> {
    while (this.#waiting.length > 0) {
      const bytes = Buffer.from(this.#waiting.join(""));
      this.#waiting = [];
      this.#waitingCharacters = 0;
      const lostBefore = this.#lost.total;
      await this.#append(bytes);
      if (this.#lost.total === lostBefore) {
        this.#lost.end();
      }
    }
    this.#writing = null;
  }

  async #append(bytes: Buffer): Promise<void> {
    let at = 0;
    try {
      const file = await open(this.#path, "a", mode);
      try {
        if (this.#isTorn && (await file.stat()).size > 0) {
          await file.write("\n");
        }
        this.#isTorn = false;
        while (at < bytes.length) {
          at += (await file.write(bytes, at)).bytesWritten;
        }
      } finally {
        await file.close();
      }
    } catch (error) {
      this.#isTorn ||= at > 0 && bytes[at - 1] !== 0x0a;
      // A network file system may report a failure only at the close. Then no line is certain.
      const rest = bytes.toString("latin1", at < bytes.length ? at : 0);
      this.#lost.add(rest.split("\n").length - 1, error);
    }
  }
}
