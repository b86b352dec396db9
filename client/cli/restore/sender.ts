import { randomBytes } from "node:crypto";
import { counted } from "../../../cluster/plural.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import { storedBytesOf } from "../../../storage/backup/files/manifest.ts";
import {
  type BackupRecord,
  blockOf,
  type GroupRecord,
  RecordWriter,
} from "../../../storage/backup/records/records.ts";
import type { Caller } from "../../connection/caller.ts";
import type { Document } from "../../connection/http/wire.ts";
import { note } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { SplittingSender, latin1Of, post } from "./requests.ts";

/** The outcomes of the keys that were sent, with the names that the nodes use. */
export interface KeyCounts {
  written_keys: number;
  unchanged_keys: number;
  conflicting_keys: number;
  ungrouped_keys: number;
}

interface BackupPass {
  /** Shown with the progress. */
  readonly title: string;
  /** The route with its query. */
  readonly path: string;
  readonly isWanted: (record: BackupRecord) => boolean;
}

/** Limits of one request, and the number of requests in flight. */
const requestBytesMax = 256 * 1024;
const requestRecordsMax = 4000;
const requestsMax = 8;

/** Reads a backup, and yields its records. Shows the progress under `title`. */
export async function* recordsOf(
  backup: Backup,
  title: string,
): AsyncGenerator<readonly BackupRecord[]> {
  const progress = startProgress(title, storedBytesOf(backup.manifest));
  try {
    for await (const { records, position } of backup.batches()) {
      yield records;
      progress.advance(records.length, position);
    }
  } finally {
    progress.end();
  }
}

/** Sends the wanted records of a backup. No request is in flight when it resolves or rejects. */
export function send(caller: Caller, backup: Backup, pass: BackupPass): Promise<KeyCounts> {
  return sendRecords(caller, recordsOf(backup, pass.title), pass);
}

/** Like `send`, for any records in the order of a backup. */
export async function sendRecords(
  caller: Caller,
  records: AsyncIterable<readonly BackupRecord[]>,
  pass: Omit<BackupPass, "title">,
): Promise<KeyCounts> {
  const counts = { written_keys: 0, unchanged_keys: 0, conflicting_keys: 0, ungrouped_keys: 0 };
  const sender = new SplittingSender(caller);
  const inFlight = new Set<Promise<unknown>>();
  const failures: unknown[] = [];
  const add = (answer: Document): void => {
    for (const name of Object.keys(counts) as (keyof KeyCounts)[]) {
      counts[name] += Number(answer[name]);
    }
  };
  const check = (): void => {
    if (failures.length > 0) {
      throw failures[0];
    }
  };
  const requests: Requests = {
    start: async (body) => {
      const request: Promise<unknown> = sender
        .post(pass.path, body)
        .then(
          (answers) => answers.forEach(add),
          (error: unknown) => failures.push(error),
        )
        .finally(() => inFlight.delete(request));
      inFlight.add(request);
      if (inFlight.size >= requestsMax) {
        await Promise.race(inFlight);
      }
      check();
    },
    drain: () => Promise.all(inFlight).then(check),
    open: (body) => post(caller, pass.path, body, { "flotilla-upload": "new" }),
  };
  try {
    for await (const body of bodiesOf(records, pass.isWanted, new LargeSender(requests))) {
      await requests.start(body);
    }
  } finally {
    await Promise.all(inFlight);
  }
  check();
  return counts;
}

/** Yields bodies that stand alone: each has the TTL groups of its keys. */
async function* bodiesOf(
  batches: AsyncIterable<readonly BackupRecord[]>,
  isWanted: BackupPass["isWanted"],
  large: LargeSender,
): AsyncGenerator<Uint8Array> {
  const writer = new RecordWriter();
  /** The groups of the present shard of the backup. They precede its keys. */
  const groups = new Map<string, GroupRecord>();
  const included = new Set<GroupRecord>();
  let lastType = "";
  let count = 0;
  for await (const records of batches) {
    for (const record of records) {
      if (record.type === "group") {
        if (lastType !== "group") {
          groups.clear();
        }
        // The copy does not keep the whole batch in memory.
        groups.set(latin1Of(record.name), { ...record, name: new Uint8Array(record.name) });
      }
      lastType = record.type;
      if (!isWanted(record)) {
        continue;
      }
      if (record.type === "upload" || record.type === "chunk") {
        await large.send(record);
        continue;
      }
      const group = record.type === "key" && record.group && groups.get(latin1Of(record.group));
      if (group && !included.has(group)) {
        included.add(group);
        writer.add(group);
      }
      const isLarge = record.type === "key" && record.large !== undefined;
      writer.add(isLarge ? await large.complete(record) : record);
      count += 1;
      // The upload of a large value would expire while its key waits for others.
      if (isLarge || writer.length >= requestBytesMax || count >= requestRecordsMax) {
        yield writer.take();
        included.clear();
        count = 0;
      }
    }
  }
  if (count > 0) {
    yield writer.take();
  }
}

/** The requests of one pass over a backup. */
interface Requests {
  /** Starts a request, and resolves when there is room for the next one. */
  readonly start: (body: Uint8Array) => Promise<void>;
  /** Resolves when no request is in flight. Rejects if one has failed. */
  readonly drain: () => Promise<void>;
  /** Opens the upload of a large value, and returns the answer. Its keys do not count. */
  readonly open: (body: Uint8Array) => Promise<Document>;
}

/**
 * Sends the chunks of large values, unless the cluster does not need them. Each value gets a new
 * id, because the cluster may be deleting the chunks of its old one.
 */
class LargeSender {
  readonly #requests: Requests;
  #id = "";
  #isNeeded = false;

  constructor(requests: Requests) {
    this.#requests = requests;
  }

  /** Sends a part of a large value. The parts must come in the order of the backup. */
  async send(record: Extract<BackupRecord, { type: "upload" | "chunk" }>): Promise<void> {
    if (record.type === "upload") {
      this.#id = randomBytes(record.large.id.length / 2).toString("hex");
      const answer = await this.#requests.open(blockOf(this.#renamed(record)));
      // The node keeps the id of the request if a proxy drops the header that asks for a new one.
      this.#id = typeof answer["upload_id"] === "string" ? answer["upload_id"] : this.#id;
      this.#isNeeded = answer["written_keys"] === 1;
    } else if (this.#isNeeded) {
      await this.#requests.start(blockOf({ ...record, id: this.#id }));
    }
  }

  /** Waits until all chunks are stored. Returns the record that completes their value. */
  async complete<Key extends Extract<BackupRecord, { type: "key" }>>(record: Key): Promise<Key> {
    if (this.#isNeeded) {
      await this.#requests.drain();
    }
    return this.#id === "" ? record : this.#renamed(record);
  }

  #renamed<R extends Extract<BackupRecord, { type: "upload" | "key" }>>(record: R): R {
    return { ...record, large: { ...record.large, id: this.#id } };
  }
}

/** Warns of keys that no longer expire with their TTL group, if there are any. */
export function noteUngrouped(count: number, say: (text: string) => void = note): void {
  if (count > 0) {
    say(
      `${counted(count, "key")} cannot join their TTL group, because it is full or on another shard. They expire after the group's remaining time, even if it is renewed. Give groups and their keys the same {tag}.`,
    );
  }
}
