/** Large values in files, pipes and the output of commands. */
import { fstatSync } from "node:fs";
import { open, stat, type FileHandle } from "node:fs/promises";
import { hasCode } from "../../base/errors.ts";
import { settleValue, type Entry } from "../../base/values.ts";
import { download, type Download } from "../../calls/large/download.ts";
import { load } from "../../calls/large/load.ts";
import { smallBytesMax, type StreamedValue } from "../../calls/large/source.ts";
import type { PutOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import { advised } from "../base/advice.ts";
import { Exit } from "../base/failure.ts";
import { inputName, isStandardInput, readChunks, reasonOf, type Input } from "../base/input.ts";
import { entryJson, sizeText, write } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";

/** Large values up to this size are loaded, so that JSON can show text as text. */
const loadedBytesMax = 16 * 1024 * 1024;
const readBytes = 256 * 1024;

/** Stores a value with the options that describe it. */
type Store<Result> = (value: string | StreamedValue, options: PutOptions) => Promise<Result>;

/** Calls `store` with the value of the argument `at`: its text, `@file`, or the standard input. */
export async function storeArgument<Result>(
  input: Input,
  at: number,
  store: Store<Result>,
): Promise<Result> {
  const argument = input.args[at];
  if (argument !== undefined && argument !== "-" && !argument.startsWith("@")) {
    return store(argument, {});
  }
  const path = argument?.replace(/^@/, "");
  const file = isStandardInput(path) ? null : await openLarge(path);
  const progress = startProgress("Uploading", file?.sizeBytes ?? null, sizeText);
  const options: PutOptions = { onProgress: ({ doneBytes }) => progress.set(doneBytes) };
  const ended = new AbortController();
  try {
    return await (file === null
      ? store(unlessUsed(input, path, ended.signal), { ...options, allowEmpty: true })
      : store(file.read, { ...options, sizeBytes: file.sizeBytes }));
  } finally {
    progress.end();
    // A silent pipe would keep the process alive after a failure.
    ended.abort();
    await file?.close();
  }
}

/** Yields the bytes of a file or a pipe. Throws if their program may have failed or read them. */
async function* unlessUsed(input: Input, path: string | undefined, signal: AbortSignal) {
  let isEmpty = true;
  for await (const chunk of readChunks(path, signal)) {
    isEmpty = false;
    yield chunk;
  }
  if (!isEmpty) {
    return;
  }
  const name = inputName(path);
  const stats = isStandardInput(path) ? fstatSync(0) : await stat(path);
  if (isStandardInput(path) && stats.isFile() && stats.size > 0) {
    throw new Error(`${name} is a file that has been read to its end; nothing was stored`);
  }
  if (input.has("refuseEmpty") || !stats.isFile()) {
    throw new Error(`${name} is empty; nothing was stored. For an empty value, give "" instead`);
  }
}

/** Opens a large regular file, which can be read again. Returns null for anything else. */
async function openLarge(path: string) {
  const before = await stat(path).catch(() => null);
  const isLarge = before !== null && before.isFile() && before.size > smallBytesMax;
  const handle = isLarge ? await open(path).catch(() => null) : null;
  if (handle === null) {
    return null;
  }
  const { size, mtimeMs } = await handle.stat();
  async function* read(from: FileHandle): AsyncGenerator<Uint8Array> {
    try {
      yield* chunksOfFile(from, size);
    } catch (cause) {
      throw new Error(`${path} cannot be read: ${reasonOf(cause)}`, { cause });
    }
    const after = await from.stat();
    if (after.size !== size || after.mtimeMs !== mtimeMs) {
      throw new Error(`${path} has changed while it was read; nothing was stored`);
    }
  }
  return { sizeBytes: size, read: () => read(handle), close: () => handle.close() };
}

/** Yields the first `sizeBytes` of an open file, or fewer if it is shorter. */
export async function* chunksOfFile(file: FileHandle, sizeBytes: number): AsyncGenerator<Buffer> {
  for (let at = 0; at < sizeBytes;) {
    const buffer = Buffer.allocUnsafe(Math.min(readBytes, sizeBytes - at));
    const { bytesRead } = await file.read(buffer, 0, buffer.length, at);
    if (bytesRead === 0) {
      return;
    }
    at += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

/**
 * Prints an entry as a line of JSON, between the members of `before` and `after`. A large value is
 * fetched. If it is gone, the line has `gone` in place of it.
 */
export async function writeEntryJson(
  caller: Caller,
  entry: Entry,
  how: { readonly before?: object; readonly after?: object; readonly isStale?: boolean } = {},
): Promise<void> {
  const options = { consistency: how.isStale === true ? "stale" : "linearizable" } as const;
  let value: Download | null = null;
  try {
    await load(caller, entry, { ...options, largeBytesMax: loadedBytesMax });
    value = entry.valueError === undefined ? null : await download(caller, entry, options);
  } catch (error) {
    if (!hasCode(error, "value_gone")) {
      throw error;
    }
    settleValue(entry, error);
  }
  const json = JSON.stringify({ ...how.before, ...entryJson(entry), ...how.after });
  if (value === null) {
    return write(`${json}\n`);
  }
  await write(`${json.slice(0, -1)},"encoding":"base64","value":"`);
  await writeValue(value, inBase64(value));
  await write('"}\n');
}

/** Yields the base64 of some bytes in parts. Each can be decoded alone, and so can all together. */
export async function* inBase64(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  const part = Buffer.allocUnsafe(3 * readBytes);
  let filled = 0;
  for await (const chunk of chunks) {
    for (let at = 0; at < chunk.length;) {
      if (filled === part.length) {
        yield part.toString("base64");
        filled = 0;
      }
      const piece = chunk.subarray(at, at + part.length - filled);
      part.set(piece, filled);
      at += piece.length;
      filled += piece.length;
    }
  }
  yield part.toString("base64", 0, filled);
}

/** Writes a download, or `chunks` made of it, to the standard output. Rejects if it is damaged. */
export async function writeValue(
  value: Download,
  chunks: AsyncIterable<Uint8Array | string> = value,
): Promise<void> {
  const { key, sizeBytes } = value;
  const progress = process.stdout.isTTY ? null : startProgress("Downloading", sizeBytes, sizeText);
  try {
    for await (const chunk of chunks) {
      await write(chunk);
      progress?.advance(typeof chunk === "string" ? 0.75 * chunk.length : chunk.length);
    }
  } catch (error) {
    const advice = `The output does not have the whole value of ${key}: discard it.`;
    throw error instanceof Exit ? error : advised(error, advice);
  } finally {
    progress?.end();
  }
}
