/** The formats that `import` reads, and how it recognises them. */
import { Readable } from "node:stream";
import { UsageError } from "../base/input.ts";
import { FileError, lineFeedsIn } from "../base/text-file.ts";
import { dialectOf, readCsv } from "./csv.ts";
import { assignment, comment, readEnv } from "./env.ts";
import { joined, textOf } from "./file-text.ts";
import { FileLine, quoted, type ImportItem, type ReadContext } from "./items.ts";
import { readCloudflare, readConsul, readEtcd, readExport, readObject } from "./json-formats.ts";
import { JsonReader } from "./json-reader.ts";

const readers = {
  ndjson: readExport,
  etcd: readEtcd,
  consul: readConsul,
  cloudflare: readCloudflare,
  json: readObject,
  env: readEnv,
  csv: readCsv,
};

/** The name of a format, as in `--format`. */
export type FileFormat = keyof typeof readers;

const formatNames = Object.keys(readers).join(", ");

/** Number of characters from which the format is recognised. */
const headCharacters = 64 * 1024;

/** The first line that Excel or Windows PowerShell can put above a table. */
const tablePreamble = /^("?sep=."?|#TYPE \S+)(?=[\r\n])/;

/** Checks the value of `--format`. */
export function fileFormatOf(text: string | undefined): FileFormat | undefined {
  if (text !== undefined && !Object.hasOwn(readers, text)) {
    throw new UsageError(`--format must be one of ${formatNames}, not ${text}`);
  }
  return text as FileFormat | undefined;
}

/** Yields the keys of a file. Without a format, recognises it from the beginning of the file. */
export async function* readItems(
  chunks: AsyncIterable<Uint8Array>,
  format: FileFormat | undefined,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  const rest = textOf(chunks, context.name);
  try {
    let head = "";
    let hasEnded = false;
    while (!hasEnded && head.length < headCharacters) {
      const next = await rest.next();
      hasEnded = next.done === true;
      head += next.done === true ? "" : next.value;
    }
    if (hasEnded && head.trim() === "") {
      new FileLine(context, 1).lack("the file is empty, as after a program that has failed");
      return;
    }
    const found = format ?? (await recognise(head, context));
    head = found === "csv" ? head.replace(tablePreamble, "") : head;
    yield* readers[found](joined(head, rest), context, head);
  } finally {
    await rest.return(undefined);
  }
}

async function recognise(head: string, context: ReadContext): Promise<FileFormat> {
  const text = head.trimStart();
  const where = new FileLine(context, 1 + lineFeedsIn(head.slice(0, head.length - text.length)));
  if (/^(\{|\[\s*[{\]]|$)/.test(text)) {
    return recogniseJson(text, where);
  }
  if (/\.[ct]sv(\.gz)?$/i.test(context.name) || tablePreamble.test(head)) {
    return "csv";
  }
  const first = text.split(/[\r\n]/).find((line) => !comment.test(line));
  if (first === undefined || assignment.test(first)) {
    return "env";
  }
  if (dialectOf(head) !== null) {
    return "csv";
  }
  if (/\.env(\.gz)?$/i.test(context.name)) {
    return "env";
  }
  throw where.error(
    `the format is unknown: ${quoted(text.split(/[\r\n]/, 1)[0])} is not valid JSON, NAME=value, or a header of CSV with the columns key and value; --format takes ${formatNames}`,
  );
}

async function recogniseJson(text: string, where: FileLine): Promise<FileFormat> {
  const isArray = text.startsWith("[");
  const starts = await firstMembers(isArray ? text.slice(1) : text);
  const has = (...names: readonly string[]): boolean => names.some((name) => starts.has(name));
  if (starts.get("header") === "{" || starts.get("kvs") === "[") {
    return "etcd";
  }
  if (has("key") && has("mod_revision")) {
    return "etcd";
  }
  if (has("key") && has("flags") && (isArray || starts.get("flags") !== '"')) {
    return "consul";
  }
  if (!isArray) {
    return text === "" || has("key", "key64", "value", "export_start") ? "ndjson" : "json";
  }
  if (
    !has("key") ||
    has("encoding", "content_type", "export_start", "ttl", "expires_in_ms", "db")
  ) {
    return "ndjson";
  }
  // Each of these fields is optional, so the first object may have none.
  if (/[{,]\s*"(expiration|expiration_ttl|base64)"\s*:/.test(text)) {
    return "cloudflare";
  }
  throw where.error(
    "use --format consul if the values are base64, --format ndjson for text, or --format cloudflare for a bulk file of Workers KV",
  );
}

/** Returns the names of the first object in lower case, with the first character of each value. */
async function firstMembers(text: string): Promise<ReadonlyMap<string, string | null>> {
  const starts = new Map<string, string | null>();
  const reader = new JsonReader(Readable.from([text]), "");
  try {
    for await (const name of reader.names()) {
      starts.set(name.toLowerCase(), await reader.peek());
      await reader.value();
    }
  } catch (error) {
    // The object may be longer than the text. Real mistakes are reported when the file is read.
    if (!(error instanceof FileError)) {
      throw error;
    }
  }
  return starts;
}
