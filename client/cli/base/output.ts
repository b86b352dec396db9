import { isUtf8 } from "node:buffer";
import { fstatSync, writeSync } from "node:fs";
import { styleText } from "node:util";
import { sizeText, timeText } from "../../../cluster/health/format.ts";
import type { Entry, Key } from "../../base/values.ts";
import type { ConnectionState } from "../../connection/connection-state.ts";
import { largeJson } from "../../connection/http/large-headers.ts";
import { Exit, exitCodes } from "./failure.ts";
import { reasonOf, UsageError, type Input } from "./input.ts";

export { sizeText, timeText };

/** Output formats. `table` is for people, `json` for programs, and `raw` prints only the values. */
export type Format = "table" | "json" | "raw";

const formats: readonly Format[] = ["table", "json", "raw"];

/** Returns the output format. Without `-o`, it is `table` on a terminal and `raw` otherwise. */
export function formatOf(input: Input): Format {
  const wanted = input.text("output") || (process.stdout.isTTY ? "table" : "raw");
  const format = formats.find((each) => each === wanted);
  if (format === undefined) {
    throw new UsageError(`-o must be ${formats.join(", ")}, not ${wanted}`);
  }
  return format;
}

/** The first error of the standard output. Nothing is written after it. */
let failure: NodeJS.ErrnoException | null = null;
/** Resolves when the last write has ended. */
let written: Promise<void> = Promise.resolve();
let isFile: boolean | undefined;

/** Records errors of the standard streams, which would otherwise crash the process. */
export function watchOutput(): void {
  process.stdout.on("error", (error) => (failure ??= error));
  // There is no place left to report this error. The exit code still tells the result.
  process.stderr.on("error", () => {});
}

/**
 * Prints one line without waiting. A closed pipe does not end the command, so it keeps its exit
 * code. Other errors are reported at its end. A loop without a limit must use `write` instead.
 */
export function print(line: string): void {
  send(`${line}\n`);
}

/**
 * Writes to the standard output, and waits until the system has accepted this data and all earlier
 * data. Rejects with an `Exit` if that fails. Its code is 0 if the reader has closed the pipe.
 */
export async function write(data: string | Uint8Array): Promise<void> {
  send(data);
  await finishOutput();
  if (failure !== null) {
    throw new Exit(exitCodes.ok);
  }
}

/** Waits until all output is written. Rejects if a write has failed, except for a closed pipe. */
export async function finishOutput(): Promise<void> {
  await written;
  if (failure !== null && failure.code !== "EPIPE") {
    throw new Exit(exitCodes.error, `the output cannot be written: ${reasonOf(failure)}`);
  }
}

function send(data: string | Uint8Array): void {
  if (failure !== null || data.length === 0) {
    return;
  }
  isFile ??= fstatSync(1).isFile() || fstatSync(1).isBlockDevice();
  if (isFile) {
    sendToFile(typeof data === "string" ? Buffer.from(data) : data);
    return;
  }
  written = new Promise((resolve) => {
    process.stdout.write(data, (error) => {
      failure ??= error ?? null;
      resolve();
    });
  });
}

/** Does not use `process.stdout`, which ignores that a nearly full disk takes only some bytes. */
function sendToFile(bytes: Uint8Array): void {
  try {
    for (let at = 0; at < bytes.length;) {
      at += writeSync(1, bytes, at);
    }
  } catch (error) {
    failure = error as NodeJS.ErrnoException;
  }
}

/** Prints a note for people to the standard error, separate from the output of the command. */
export function note(line: string): void {
  process.stderr.write(`${line}\n`);
}

/** Asks the person at the terminal. Throws an `Exit` with `refusal` unless the answer is yes. */
export async function confirmOrExit(message: string, refusal: string, initialValue = false) {
  const { confirm } = await import("@clack/prompts");
  if ((await confirm({ message, initialValue, output: process.stderr })) !== true) {
    throw new Exit(exitCodes.error, refusal);
  }
}

/** Tells the user that a command that waits has lost its connection, or has it again. */
export function noteConnection(state: ConnectionState): void {
  note(state.isConnected ? "connected again" : `not connected, still trying: ${state.reason}`);
}

/** Prints the result of a change: as JSON with `-o json`, and otherwise as a note. */
export function report(input: Input, document: object, sentence: string | null): void {
  if (formatOf(input) === "json") {
    printJson(document);
  } else if (sentence !== null) {
    note(sentence);
  }
}

/** Prints a list: as JSON with `-o json`, and otherwise as a table. */
export async function printList(
  input: Input,
  document: object,
  head: readonly string[],
  rows: readonly (readonly string[])[],
): Promise<void> {
  if (formatOf(input) === "json") {
    printJson(document);
  } else {
    await printTable(head, rows);
  }
}

/** Prints a JSON document, with indentation if the output is a terminal. */
export function printJson(document: unknown): void {
  print(JSON.stringify(document, null, process.stdout.isTTY ? 2 : undefined));
}

/** Prints a table with aligned columns. */
export async function printTable(
  head: readonly string[],
  rows: readonly (readonly string[])[],
): Promise<void> {
  print(await tableText(head, rows));
}

/** Returns a table as text. */
export async function tableText(
  head: readonly string[],
  rows: readonly (readonly string[])[],
): Promise<string> {
  const { default: widthOf } = await import("string-width");
  const lines = [head.map((each) => bold(each.toUpperCase())), ...rows].flatMap((row) => {
    const cells = row.map((cell) => cell.split("\n"));
    const length = Math.max(...cells.map((cell) => cell.length));
    return Array.from({ length }, (_, at) => cells.map((cell) => cell[at] ?? ""));
  });
  const widths = head.map((_, at) =>
    lines.reduce((most, line) => Math.max(most, widthOf(line[at] ?? "")), 0),
  );
  const padded = (cell: string, at: number): string =>
    cell + " ".repeat(Math.max(0, (widths[at] ?? 0) - widthOf(cell)));
  return lines.map((line) => line.map(padded).join("  ").trimEnd()).join("\n");
}

/** Returns bold text, or plain text if the terminal or `NO_COLOR` does not allow styles. */
export function bold(text: string): string {
  return styleText("bold", text, { stream: process.stdout });
}

/** Returns text in green, yellow or red. */
export function mark(text: string, how: "good" | "warning" | "bad"): string {
  const colour = ({ good: "green", warning: "yellow", bad: "red" } as const)[how];
  return styleText(colour, text, { stream: process.stdout });
}

/** Returns the beginning of a value as one line, or only its size if it is large or not text. */
export function valueText(entry: Entry, columns = 60): string {
  if (entry.large !== undefined) {
    return `(${sizeText(entry.large.sizeBytes)}, SHA-256 ${entry.large.sha256.slice(0, 16)}…)`;
  }
  const { value } = entry;
  const text = new TextDecoder().decode(value.subarray(0, 4 * columns));
  // Ignore U+FFFD at the end: `subarray` may have cut a character in two.
  if (/[\u0000-\u0008\u000e-\u001f]|\ufffd(?!$)/.test(text)) {
    return `(${sizeText(value.length)})`;
  }
  const line = text.replace(/\s+/g, " ");
  return line.length > columns ? `${line.slice(0, columns - 1)}…` : line;
}

/**
 * Returns an entry as JSON. Values that are not text are encoded as base64. Keys that are not text
 * are encoded as base64url. A large value that is not loaded is left out.
 */
export function entryJson(entry: Entry): object {
  const { large, valueError } = entry;
  return {
    ...keyJson(entry.keyBytes),
    ...(valueError === undefined ? valueJson(entry.value) : {}),
    large: large && largeJson(large),
    gone: valueError?.code === "value_gone" || undefined,
    content_type: entry.contentType,
    revision: entry.revision,
    expires_in_ms: entry.expiresInMs,
    ...(entry.ttlGroup instanceof Uint8Array
      ? { ttl_group64: Buffer.from(entry.ttlGroup).toString("base64url") }
      : { ttl_group: entry.ttlGroup }),
  };
}

/** Returns a key as JSON: as `key`, or in base64url as `key64` if it is not UTF-8. */
export function keyJson(key: Key): { readonly key: string } | { readonly key64: string } {
  const bytes = Buffer.from(key);
  return isUtf8(bytes) ? { key: bytes.toString() } : { key64: bytes.toString("base64url") };
}

/** Returns a key for people. One that is not UTF-8 appears in the form that `--key64` takes. */
export function keyText(key: Key): string {
  const json = keyJson(key);
  return "key" in json ? json.key : `base64url:${json.key64}`;
}

function valueJson(value: Uint8Array): object {
  const bytes = Buffer.from(value.buffer, value.byteOffset, value.length);
  const encoding = isUtf8(bytes) ? "utf8" : "base64";
  return { value: bytes.toString(encoding), encoding };
}
