import { createReadStream, fstatSync, openSync } from "node:fs";
import { shellWord } from "../../../cluster/diagnosis/shell-word.ts";
import { unlessAborted } from "../../base/time.ts";
import { checkedPath } from "../base/descriptors.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { inputName, isStandardInput, reasonOf } from "../base/input.ts";

/** The file or the standard input from which `import` reads. */
export class FileSource {
  readonly name: string;
  /** Size of a regular file, which can be read again. Null for a pipe or a terminal. */
  readonly bytes: number | null;
  /** Number of bytes that the current call of `chunks` has yielded. */
  readBytes = 0;
  readonly #descriptor: number;
  #hasEnded = false;

  /** Opens a file. Without a path, or with `-`, opens the standard input. */
  constructor(path: string | undefined) {
    this.name = inputName(path);
    try {
      this.#descriptor = isStandardInput(path) ? 0 : openSync(checkedPath(path), "r");
    } catch (error) {
      throw new Exit(exitCodes.error, `${this.name} cannot be read: ${reasonOf(error)}`);
    }
    const status = fstatSync(this.#descriptor);
    if (status.isDirectory()) {
      const folder = isStandardInput(path) ? "FOLDER" : shellWord(this.name);
      const advice = `For a backup, use \`flotilla restore ${folder}\``;
      throw new Exit(exitCodes.error, `${this.name} is a folder, not a file. ${advice}`);
    }
    this.bytes = status.isFile() && status.size > 0 ? status.size : null;
  }

  /** Yields the content. Throws as soon as `signal` is aborted, even if a pipe is silent. */
  async *chunks(signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const stream = this.#stream();
    const iterator: AsyncIterator<Uint8Array> = stream[Symbol.asyncIterator]();
    this.readBytes = 0;
    try {
      for (;;) {
        const next = await unlessAborted(iterator.next(), [signal]);
        if (next.done === true) {
          this.#hasEnded = true;
          return;
        }
        this.readBytes += next.value.length;
        yield next.value;
      }
    } finally {
      // An open pipe would keep the process alive after a failure.
      if (this.bytes === null) {
        stream.destroy();
      }
    }
  }

  #stream() {
    if (this.bytes === null && this.#descriptor === 0) {
      return process.stdin;
    }
    // A script may have read the beginning of the standard input, so count back from the end.
    const start = Math.max(0, (this.bytes ?? 0) - this.readBytes);
    const options = { fd: this.#descriptor, autoClose: false };
    return createReadStream("", this.#hasEnded ? { ...options, start } : options);
  }
}
