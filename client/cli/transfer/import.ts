import { createReadStream } from "node:fs";
import { createInterface } from "node:readline";
import { FlotillaError } from "../../errors.ts";
import type { PutOperation } from "../../operations.ts";
import { Exit, exitCodes } from "../failure.ts";
import { UsageError, type Input } from "../input.ts";
import { note } from "../output.ts";
import { startProgress } from "../progress.ts";
import type { Connection } from "../settings.ts";

const operationsPerBatch = 100;
/** Maximum size of the lines in one batch. A larger line is stored by itself. */
const bytesPerBatch = 1024 * 1024;
/** Maximum number of batches in flight. */
const batchesMax = 4;

/** Stores the keys that `dump` has printed. */
export async function load(input: Input, { client }: Connection): Promise<void> {
  const [file] = input.args;
  const lines = createInterface({
    input: file === undefined ? process.stdin : createReadStream(file),
  });
  const progress = await startProgress("Importing", null);
  const sending = new Set<Promise<void>>();
  let batch: PutOperation[] = [];
  let bytes = 0;
  const send = (): void => {
    const operations = batch;
    batch = [];
    bytes = 0;
    const sent: Promise<void> = store(client, operations).then(() => {
      sending.delete(sent);
      progress.advance(operations.length);
    });
    // A failure ends the import at the next `await`, not earlier.
    sent.catch(() => {});
    sending.add(sent);
  };
  let count = 0;
  for await (const line of lines) {
    if (line.trim() === "") {
      continue;
    }
    const lineBytes = Buffer.byteLength(line);
    const isFull = batch.length === operationsPerBatch || bytes + lineBytes > bytesPerBatch;
    if (isFull && batch.length > 0) {
      send();
      if (sending.size >= batchesMax) {
        await Promise.race(sending);
      }
    }
    batch.push(operationOf(line, ++count));
    bytes += lineBytes;
  }
  if (batch.length > 0) {
    send();
  }
  await Promise.all(sending);
  progress.end();
  note(`${count} ${count === 1 ? "key" : "keys"} stored`);
}

async function store(
  client: Connection["client"],
  operations: readonly PutOperation[],
): Promise<void> {
  const [first] = operations;
  if (first !== undefined && operations.length === 1) {
    const { key, value, ...options } = first;
    await client.put(key, value, options);
    return;
  }
  const results = await client.batch(operations);
  const failed = results.find((result) => result instanceof FlotillaError);
  if (failed !== undefined) {
    throw failed;
  }
}

function operationOf(line: string, number: number): PutOperation {
  let document: Readonly<Record<string, unknown>>;
  try {
    document = JSON.parse(line);
  } catch {
    throw new UsageError(`line ${number} is not valid JSON`);
  }
  const { key64, value, encoding, content_type: contentType, expires_in_ms: ttl } = document;
  const key = typeof key64 === "string" ? Buffer.from(key64, "base64url") : document["key"];
  if (!(typeof key === "string" || key instanceof Buffer) || typeof value !== "string") {
    throw new Exit(exitCodes.error, `line ${number} has no key and value`);
  }
  return {
    op: "put",
    key,
    value: encoding === "base64" ? Buffer.from(value, "base64") : value,
    ...(typeof contentType === "string" ? { contentType } : {}),
    ...(typeof ttl === "number" ? { ttl } : {}),
  };
}
