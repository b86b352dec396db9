/**
 * Decodes the text files that users give to the command. A file may be UTF-8 or UTF-16, with or
 * without a byte order mark. Bytes that are not text are an error: they never become U+FFFD.
 */
import { isUtf8 } from "node:buffer";
import { fileHeadBytes, fileKindOf } from "../../../cluster/diagnosis/file-kind.ts";
import { inputName, UsageError } from "./input.ts";

type Encoding = "UTF-8" | "UTF-16LE" | "UTF-16BE" | "UTF-32";

/** Number of bytes from which the encoding is detected. */
const headBytes = 64;

/** A mistake in a file. The message names the file, the line and the cause. */
export class FileError extends UsageError {
  readonly line: number;

  constructor(file: string, line: number, cause: string) {
    super(`${file}, line ${line}: ${cause}`);
    this.line = line;
  }
}

/** Throws if a file with these first bytes is of a known binary kind. */
export function refuseBinary(head: Uint8Array, name: string): void {
  const kind = fileKindOf(head, name === inputName(undefined) ? undefined : name);
  if (kind !== null) {
    throw new UsageError(`${name} is ${kind.name}\n${kind.advice}`);
  }
}

/** Returns the text of a whole file, with LF in place of CRLF. `name` is for error messages. */
export function decodeText(bytes: Uint8Array, name: string): string {
  return [...new Decoder(name).decode(bytes, true)].join("").replaceAll("\r\n", "\n");
}

/**
 * Yields the text of a file in pieces, with its line ends unchanged. If the file has bytes that are
 * not text, yields the lines before them, and then throws.
 */
export async function* decodeStream(
  chunks: AsyncIterable<Uint8Array>,
  name: string,
): AsyncGenerator<string> {
  const decoder = new Decoder(name);
  for await (const chunk of chunks) {
    yield* decoder.decode(chunk, false);
  }
  yield* decoder.decode(new Uint8Array(), true);
}

/** Returns the number of line feeds in a text. */
export function lineFeedsIn(text: string): number {
  let count = 0;
  for (let at = text.indexOf("\n"); at !== -1; at = text.indexOf("\n", at + 1)) {
    count++;
  }
  return count;
}

class Decoder {
  readonly #name: string;
  #encoding: Encoding | null = null;
  /** Bytes that wait for the next chunk, such as the first half of a character. */
  #rest: Buffer = Buffer.alloc(0);
  #line = 1;

  constructor(name: string) {
    this.#name = name;
  }

  *decode(chunk: Uint8Array, isLast: boolean): Generator<string> {
    const bytes = Buffer.concat([this.#rest, chunk]);
    const isFirst = this.#encoding === null;
    if (isFirst && !isLast && bytes.length < fileHeadBytes) {
      this.#rest = bytes;
      return;
    }
    if (isFirst) {
      refuseBinary(bytes, this.#name);
    }
    const encoding = (this.#encoding ??= encodingOf(bytes));
    if (encoding === "UTF-32") {
      throw new FileError(this.#name, 1, "the file is UTF-32 or not text; save it as UTF-8");
    }
    const end = isLast ? bytes.length : completeBytes(bytes, encoding);
    this.#rest = bytes.subarray(end);
    const whole = bytes.subarray(0, end);
    const { text, isValid } = encoding === "UTF-8" ? fromUtf8(whole) : fromUtf16(whole, encoding);
    if (isFirst && !isValid && encoding === "UTF-8" && hasControlBytes(bytes)) {
      throw new FileError(this.#name, 1, "the file is binary or encrypted, not text");
    }
    this.#line += lineFeedsIn(text);
    yield isFirst ? text.replace(/^\ufeff+/, "") : text;
    if (!isValid) {
      const cause = `the text is not valid ${encoding}; save the file as UTF-8`;
      throw new FileError(this.#name, this.#line, cause);
    }
  }
}

function hasControlBytes(bytes: Buffer): boolean {
  return bytes.subarray(0, fileHeadBytes).filter((byte) => byte < 8).length > 1;
}

/** Without a byte order mark, UTF-16 shows in the zero bytes of its ASCII characters. */
function encodingOf(bytes: Buffer): Encoding {
  const head = bytes.subarray(0, headBytes);
  const start = head.toString("hex", 0, 4);
  if (/^(0000|....0000)/.test(start)) {
    return "UTF-32";
  }
  const zeros = (side: number): number =>
    head.filter((byte, at) => byte === 0 && at % 2 === side).length;
  if (start.startsWith("fffe") || zeros(1) > head.length / 8) {
    return start.startsWith("feff") ? "UTF-16BE" : "UTF-16LE";
  }
  return start.startsWith("feff") || zeros(0) > head.length / 8 ? "UTF-16BE" : "UTF-8";
}

/** Returns the length of the bytes without a last character that the next chunk may continue. */
function completeBytes(bytes: Buffer, encoding: Encoding): number {
  if (encoding === "UTF-8") {
    const tail = bytes.subarray(-3);
    const first = tail.findLastIndex((byte) => byte < 0x80 || byte >= 0xc0);
    return (tail[first] ?? 0) >= 0xc0 ? bytes.length - tail.length + first : bytes.length;
  }
  const end = bytes.length - (bytes.length % 2);
  const high = bytes[end - (encoding === "UTF-16LE" ? 1 : 2)] ?? 0;
  return high >= 0xd8 && high <= 0xdb ? end - 2 : end;
}

/** The text of some bytes. If they are not valid, the text ends before the first bad line. */
interface Decoded {
  readonly text: string;
  readonly isValid: boolean;
}

function fromUtf8(bytes: Buffer): Decoded {
  if (isUtf8(bytes)) {
    return { text: bytes.toString(), isValid: true };
  }
  let start = 0;
  let end = bytes.indexOf("\n");
  while (end !== -1 && isUtf8(bytes.subarray(start, end))) {
    start = end + 1;
    end = bytes.indexOf("\n", start);
  }
  return { text: bytes.toString("utf8", 0, start), isValid: false };
}

function fromUtf16(bytes: Buffer, encoding: Encoding): Decoded {
  const units = Buffer.from(bytes.subarray(0, bytes.length - (bytes.length % 2)));
  const text = (encoding === "UTF-16BE" ? units.swap16() : units).toString("utf16le");
  const bad = text.search(/\p{Surrogate}/u);
  return bad === -1 && units.length === bytes.length
    ? { text, isValid: true }
    : {
        text: text.slice(0, text.lastIndexOf("\n", bad === -1 ? Infinity : bad) + 1),
        isValid: false,
      };
}
