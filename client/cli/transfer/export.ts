import { counted } from "../../../cluster/plural.ts";
import { BackupAborted } from "../../../storage/backup/records/records.ts";
import { idOf } from "../../base/binary-keys.ts";
import { FlotillaError, hasCode } from "../../base/errors.ts";
import { Entry } from "../../base/values.ts";
import { askCluster } from "../../calls/admin/cluster-view.ts";
import { PageSize } from "../../calls/keys/page-size.ts";
import { pagesOf, type PageOptions, type PageReader } from "../../calls/keys/pages.ts";
import { download } from "../../calls/large/download.ts";
import type { Caller } from "../../connection/caller.ts";
import * as wire from "../../connection/http/wire.ts";
import { advised } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { entryJson, note, write } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import type { Connection } from "../connect/settings.ts";
import type { ExportedKey } from "../formats/backup-entries.ts";
import { quoted, ttlMsMax } from "../formats/items.ts";
import { inBase64 } from "../formats/large-values.ts";

/** Number of characters that are collected for one write. */
const chunkLength = 64 * 1024;

/** The refusals of a backup after which a list may still work. */
const backupRefusals = ["forbidden", "backup_running", "disk_full", "no_leader"] as const;
const changedAdvice =
  "The keys have changed too much for a list of one moment. Add --snapshot, which needs admin, or --live to take each key as it is.";

type Consistency = "snapshot" | "linearizable" | "stale";
type KeyBatch = readonly (ExportedKey | { readonly line: object })[];

/**
 * Prints keys with their values, one JSON document per line. The first and the last line carry a
 * mark, by which `import` notices a missing end. The marks have a line of their own only in an
 * export without keys, because programs rely on finding a key in every line.
 */
export async function dump(input: Input, connection: Connection): Promise<void> {
  const { caller } = connection;
  const prefix = input.args[0] ?? "";
  caller.transport.allowsClosed = true;
  if (input.has("snapshot")) {
    input.refuse(["stale", "live"], "does not go with --snapshot");
  }
  const current = input.has("live") ? "linearizable" : "snapshot";
  const consistency = input.has("stale") ? "stale" : current;
  const staleReader = input.has("stale") ? new StaleReader(caller, prefix) : null;
  const progress = process.stdout.isTTY ? null : startProgress("Exporting", null);
  const file = new ExportFile();
  let count = 0;
  let lost = 0;
  try {
    if (prefix === "" && !input.has("nativeOnly")) {
      await refuseNamespaces(connection);
    }
    for await (const keys of keysOf(input, connection, consistency, staleReader)) {
      for (const key of keys) {
        if ("line" in key || (key.entry.large === undefined && key.chunks === undefined)) {
          file.add("line" in key ? key.line : fieldsOf(key));
          count++;
        } else {
          const outcome = await addLarge(file, caller, key, consistency);
          count += outcome === "written" ? 1 : 0;
          lost += outcome === "lost" ? 1 : 0;
        }
        if (file.isFull) {
          await file.writeChunk();
          progress?.set(count);
        }
      }
    }
    const missing = staleReader?.missing ?? [];
    const ranges = [...(staleReader?.lostRanges ?? [])];
    await file.end(missing.length + ranges.length + lost === 0 ? count : null);
    await noteOmissions(caller);
    ranges.forEach((range) => note(range));
    if (missing.length > 0) {
      throw new Exit(exitCodes.unavailable, missingText(missing, count));
    }
    if (lost + ranges.length > 0) {
      const lacking = ranges.length > 0 ? "those that are named above" : lost;
      const text = `The export is incomplete: it has ${counted(count, "key")}, and lacks ${lacking}. \`flotilla import --partial\` accepts it.`;
      throw new Exit(exitCodes.unavailable, text);
    }
  } catch (error) {
    if (error instanceof Exit) {
      throw error;
    }
    // Only a file needs the mark by which `import` notices that it is incomplete.
    if (process.stdout.isTTY) {
      await file.flush();
    } else {
      await file.end(null);
    }
    // A node gives up a backup when it stops, or when it loses another node.
    const hasGivenUp = error instanceof BackupAborted || hasCode(error, "backup_failed");
    const failure = hasGivenUp ? new Exit(exitCodes.unavailable, error.message) : error;
    const advice = hasCode(error, "snapshot_expired", "value_gone") ? `\n${changedAdvice}` : "";
    throw advised(failure, `The export is incomplete: it has ${counted(count, "key")}.${advice}`);
  } finally {
    progress?.end();
  }
}

/** Adds the lines of a key with a large value. That value may be gone by now. */
async function addLarge(
  file: ExportFile,
  caller: Caller,
  key: ExportedKey,
  consistency: Consistency,
) {
  let isWritten = false;
  try {
    for await (const line of linesOf(caller, key, consistency)) {
      file.add(line);
      await file.writeChunk();
      isWritten = true;
    }
    return isWritten ? "written" : "gone";
  } catch (error) {
    // The chunks of a value are on all shards, also on those that are lost.
    if (consistency !== "stale" || !(error instanceof FlotillaError)) {
      throw error;
    }
    note(`the value of ${quoted(key.entry.key)} cannot be read: ${error.message}`);
    return "lost";
  }
}

async function* keysOf(
  input: Input,
  { client, caller }: Connection,
  consistency: Consistency,
  staleReader: StaleReader | null,
): AsyncGenerator<KeyBatch> {
  const prefix = input.args[0] ?? "";
  // Unlike a list of one moment, a backup lasts as long as it is read. But it reads all keys.
  if (input.has("snapshot") || (consistency === "snapshot" && prefix === "")) {
    const { keysOfBackup } = await import("../formats/backup-entries.ts");
    let mayList = !input.has("snapshot");
    try {
      for await (const keys of keysOfBackup(client.backup(), Buffer.from(prefix))) {
        mayList = false;
        yield keys;
      }
      return;
    } catch (error) {
      if (!mayList || !hasCode(error, ...backupRefusals)) {
        throw error;
      }
    }
  }
  const size = new PageSize(caller.closing);
  const query = { prefix, consistency };
  const read: PageReader = (cursor, options) => readPage(caller, size, query, cursor, options);
  for await (const page of staleReader?.pages() ?? pagesOf(read)) {
    const items = wire.listOf(page["items"]);
    yield items.map((item) =>
      item["large"] === undefined
        ? { line: fieldsOfItem(item) }
        : { entry: wire.entryOf(item), job: item["job_state"] },
    );
  }
}

async function readPage(
  caller: Caller,
  size: PageSize,
  query: wire.QueryParameters,
  cursor: string | undefined,
  options: PageOptions,
): Promise<Uint8Array> {
  const { signal, isAhead } = options;
  return size.read(cursor, options, async (limit) => {
    const path = wire.pathWith(wire.paths.range, { ...query, cursor, limit });
    const request = { method: "GET", kind: "repeatable", path, isAhead } as const;
    return (await caller.call(request, { signal })).body;
  });
}

/** Throws if a namespace has keys, or may have some. */
async function refuseNamespaces({ caller, client }: Connection): Promise<void> {
  let names = (await askCluster(caller)).shards.flatMap(({ namespace }) => namespace ?? []);
  // Only an administrator learns that a namespace is empty.
  const all = names.length === 0 ? [] : await client.namespaces.list().catch(() => []);
  names = names.filter((name) => all.find((it) => it.name === name)?.keyCount !== 0);
  if (names.length > 0) {
    throw new Error(
      `an export lacks the keys of namespaces: ${names.join(", ")}. Use \`flotilla backup\`, or add --native-only`,
    );
  }
}

/** Says what no export has. */
async function noteOmissions(caller: Caller): Promise<void> {
  const cluster = await askCluster(caller).catch(() => null);
  note("An export has no users, roles or namespaces. `flotilla backup` saves them, too.");
  if (cluster?.switchover !== undefined) {
    note("This cluster is closed. The export lacks the writes of the cluster that takes over.");
  }
}

/** Writes lines in chunks, and marks the first and the last one. */
class ExportFile {
  /** Waits until it is known whether another line follows. */
  #held: object | null = null;
  #hasBegun = false;
  #chunk = "";
  /** The first line leaves at once, because a killed export must not leave an empty file. */
  #chunkLength = 1;

  /** Whether `writeChunk` is due. */
  get isFull(): boolean {
    return this.#chunk.length >= this.#chunkLength;
  }

  add(line: object): void {
    this.#release();
    this.#held = this.#hasBegun ? line : { ...line, export_start: true };
    this.#hasBegun = true;
  }

  /** Writes the last line. `count` is null if keys are missing. */
  async end(count: number | null): Promise<void> {
    if (!this.#hasBegun) {
      // An empty file is what a failed program leaves.
      this.add({});
    }
    if (count !== null) {
      this.#held &&= { ...this.#held, export_count: count };
    }
    await this.flush();
  }

  async flush(): Promise<void> {
    this.#release();
    await this.writeChunk();
  }

  /** Writes all lines but the last one. */
  async writeChunk(): Promise<void> {
    const chunk = this.#chunk;
    this.#chunk = "";
    if (chunk !== "") {
      this.#chunkLength = chunkLength;
      await write(withPlainLines(chunk));
    }
  }

  #release(): void {
    this.#chunk += this.#held === null ? "" : `${JSON.stringify(this.#held)}\n`;
    this.#held = null;
  }
}

/**
 * Yields the lines of a key. A large value follows in parts. These lines have no `value`, so an
 * `import` that does not know them refuses them.
 */
async function* linesOf(
  caller: Caller,
  key: ExportedKey,
  listed: Consistency,
): AsyncGenerator<object> {
  const { entry, chunks } = key;
  if (entry.large === undefined || chunks !== undefined) {
    return yield* withParts(key, chunks ?? null);
  }
  const consistency = listed === "stale" ? "stale" : "linearizable";
  // The download of an entry fails if the key has changed, and that of a key takes the new value.
  const what = listed === "snapshot" ? entry : entry.keyBytes;
  const value = await download(caller, what, { consistency });
  if (value === null) {
    return;
  }
  try {
    const large = { sizeBytes: value.sizeBytes, sha256: value.sha256 ?? "" };
    const ttlGroup = value.expiresInMs === null ? undefined : entry.ttlGroup;
    const isSame = value.revision === entry.revision;
    const job = isSame ? key.job : await jobStateOf(caller, entry.keyBytes, consistency);
    const now = new Entry({ ...value, value: new Uint8Array(), large, ttlGroup });
    yield* withParts({ entry: now, job }, value);
  } finally {
    value.cancel();
  }
}

/** Reads the `job_state` of one key, which only lists have. */
async function jobStateOf(
  caller: Caller,
  key: Uint8Array,
  consistency: string,
): Promise<wire.Document | undefined> {
  const prefix = Array.from(key, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
  const query = { consistency, limit: 1, keys_only: true };
  const path = `${wire.pathWith(wire.paths.range, query)}&prefix=${prefix}`;
  const { body } = await caller.call({ method: "GET", kind: "read", path });
  const [item] = wire.listOf(wire.parseDocument(body)["items"]);
  const isFound = item !== undefined && idOf(wire.keyOf(item)) === idOf(key);
  return isFound ? (item["job_state"] as wire.Document | undefined) : undefined;
}

async function* withParts(
  key: ExportedKey,
  chunks: AsyncIterable<Uint8Array> | null,
): AsyncGenerator<object> {
  const head = fieldsOf(key);
  yield head;
  if (chunks === null || key.entry.large?.sizeBytes === 0) {
    return;
  }
  for await (const part of inBase64(chunks)) {
    yield { key: head["key"], key64: head["key64"], part };
  }
}

function missingText(shards: readonly string[], count: number): string {
  return [
    `no replica of ${shards.length === 1 ? "shard" : "shards"} ${shards.join(", ")} can be read`,
    `The export is incomplete: it has ${counted(count, "key")} from the other shards. \`flotilla import --partial\` accepts it.`,
    "Start the nodes that `flotilla status` names. If their data is lost for good, run `flotilla recover plan`.",
  ].join("\n");
}

function lostText({ shard, range_start: start, range_end: end }: wire.Document): string {
  const name = (bound: unknown): string => {
    const { key, key64 } = bound as { key?: string; key64?: string };
    return JSON.stringify(key ?? Buffer.from(key64 ?? "", "base64").toString());
  };
  const to = end === undefined ? "on" : `up to ${name(end)}`;
  return `The keys of shard ${String(shard)} from ${name(start)} ${to} are damaged on the disk.`;
}

function fieldsOf({ entry, job }: ExportedKey): Readonly<Record<string, unknown>> {
  return { ...entryJson(entry), expires_in_ms: acceptedMs(entry.expiresInMs), job_state: job };
}

/** Like `fieldsOf`, for an item of a list. Its key and its value have the right form already. */
function fieldsOfItem(item: wire.Document): object {
  return {
    key: item["key"],
    key64: item["key64"],
    value: item["value"],
    encoding: item["encoding"],
    content_type: item["content_type"],
    revision: wire.text(item["revision"]),
    expires_in_ms: acceptedMs(item["expires_in_ms"] ?? item["ttl_ms"]),
    ttl_group: item["ttl_group"],
    ttl_group64: item["ttl_group64"],
    job_state: item["job_state"],
  };
}

/** Nodes report times outside the range that they accept, such as 0 for a key that is due. */
function acceptedMs(expiresInMs: unknown): number | null {
  return typeof expiresInMs === "number" ? Math.min(Math.max(1, expiresInMs), ttlMsMax) : null;
}

/** Escapes the characters that many programs take for the end of a line. */
function withPlainLines(json: string): string {
  const escape = (each: string): string => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return json.replace(/[\u0085\u2028\u2029]/g, escape);
}

/** Lists the keys of all shards that have a reachable replica, and collects the other shards. */
class StaleReader {
  /** The shards whose keys are missing, wholly or in part. */
  missing: readonly string[] = [];
  /** A sentence for each range of keys that is damaged on the disk. */
  readonly lostRanges = new Set<string>();
  readonly #caller: Caller;
  readonly #prefix: string;
  readonly #size: PageSize;

  constructor(caller: Caller, prefix: string) {
    this.#caller = caller;
    this.#prefix = prefix;
    this.#size = new PageSize(caller.closing);
  }

  pages(): AsyncGenerator<wire.Document> {
    return pagesOf(this.#page.bind(this), (page) => {
      const missing = page["missing_shards"];
      this.missing = Array.isArray(missing) ? missing.map(String) : this.missing;
      wire.listOf(page["lost_ranges"] ?? []).forEach((it) => this.lostRanges.add(lostText(it)));
    });
  }

  /** Gives up the first shard only after the usual retries, because its node may be restarting. */
  async #page(cursor: string | undefined, options: PageOptions): Promise<Uint8Array> {
    if (this.missing.length + this.lostRanges.size > 0) {
      return this.#read(cursor, true, options);
    }
    try {
      return await this.#read(cursor, false, options);
    } catch (error) {
      const mayBeLost = hasCode(error, "no_leader", "timeout", "damaged");
      if (options.isAhead || !mayBeLost) {
        throw error;
      }
      return this.#read(cursor, true, options);
    }
  }

  #read(cursor: string | undefined, partial: boolean, options: PageOptions): Promise<Uint8Array> {
    const query = {
      prefix: this.#prefix,
      consistency: "stale",
      partial,
      skip_shard: this.missing,
    };
    return readPage(this.#caller, this.#size, query, cursor, options);
  }
}
