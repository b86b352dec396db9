import { hash } from "node:crypto";
import { KeyMarks } from "../../../storage/backup/continuous/key-marks.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import type { KeyBackupRecord } from "../../../storage/backup/records/records.ts";
import { FlotillaError } from "../../base/errors.ts";
import type { FlotillaClient } from "../../api/flotilla.ts";
import type { Entry } from "../../base/values.ts";
import { keyJson, keyText } from "../base/output.ts";
import { entryOf } from "../formats/backup-entries.ts";
import { recordsOf } from "./sender.ts";

/** The number of some keys, and the first of them. */
export class KeySample {
  count = 0;
  readonly #keys: Uint8Array[] = [];

  add(key: Uint8Array): void {
    if (this.count++ < sampleMax) {
      this.#keys.push(Uint8Array.from(key));
    }
  }

  get json(): object[] {
    return this.#keys.map(keyJson);
  }

  /** Returns a line for each of the first keys. */
  lines(verb: string): string[] {
    const more = this.count - this.#keys.length;
    const names = this.#keys.map((key) => JSON.stringify(keyText(key)));
    return [...names, ...(more > 0 ? [`and ${more} more`] : [])].map((each) => `${verb} ${each}`);
  }
}

const sampleMax = 20;
const deletionsMax = 100;
/** Marks a key of the backup that the cluster has, too. Other marks are hashes of the content. */
const present = -1;
/** Marks a large value whose manifest the cluster has. Its chunks may be lost. */
const unproven = -2;

/** Compares the keys with a prefix in a backup with those in the cluster. */
export class PrefixDifference {
  readonly #marks = new KeyMarks();
  readonly #client: FlotillaClient;
  readonly #backup: Backup;
  readonly #prefix: string;
  readonly #isChosen: (key: Uint8Array) => boolean;

  /** The keys for which `isChosen` is false count as absent from the backup. */
  constructor(
    client: FlotillaClient,
    backup: Backup,
    prefix: string,
    isChosen: (key: Uint8Array) => boolean = () => true,
  ) {
    this.#client = client;
    this.#backup = backup;
    this.#prefix = prefix;
    this.#isChosen = isChosen;
  }

  /** Checks every byte of the backup, and notes its keys. Must be called first. */
  async read(): Promise<void> {
    for await (const record of this.#records("Verified")) {
      this.#marks.raise(record.key, 0, markOf(entryOf(record, record.remainingMs)));
    }
  }

  /**
   * Returns the keys that a restore would bring back, overwrite and delete.
   *
   * @param isIncomplete asks the cluster whether its copy of a large value has lost a chunk
   */
  async preview(
    isIncomplete: (record: KeyBackupRecord) => Promise<boolean>,
  ): Promise<Record<"returning" | "changing" | "going", KeySample> & { unchanged: number }> {
    const returning = new KeySample();
    const changing = new KeySample();
    const going = new KeySample();
    let unchanged = 0;
    for await (const entry of this.#client.list({ prefix: this.#prefix, largeBytesMax: 0 })) {
      const mark = this.#marks.get(entry.keyBytes);
      const isSame = mark === markOf(entry);
      if (isSame) {
        unchanged += 1;
      } else {
        (mark === null ? going : changing).add(entry.keyBytes);
      }
      if (mark !== null) {
        this.#marks.raise(entry.keyBytes, 0, isSame && entry.large ? unproven : present);
      }
    }
    for await (const record of this.#records("Compared")) {
      const mark = this.#marks.get(record.key);
      if (mark !== present && mark !== unproven) {
        returning.add(record.key);
      } else if (mark === unproven && (await isIncomplete(record))) {
        changing.add(record.key);
        unchanged -= 1;
      }
    }
    return { returning, changing, going, unchanged };
  }

  /** Deletes the keys that the backup lacks. Those that clients change meanwhile are kept. */
  async deleteOthers(): Promise<{ deleted: number; kept: number }> {
    const counts = { deleted: 0, kept: 0 };
    const waiting: Entry[] = [];
    const flush = async (): Promise<void> => {
      const operations = waiting
        .splice(0)
        .map((it) => ({ op: "delete", key: it.keyBytes, ifRevision: it.revision }) as const);
      if (operations.length > 0) {
        for (const result of await this.#client.batch(operations)) {
          if (result instanceof FlotillaError && result.code !== "precondition_failed") {
            throw result;
          }
          counts[result instanceof FlotillaError ? "kept" : "deleted"] += 1;
        }
      }
    };
    for await (const entry of this.#client.list({ prefix: this.#prefix, keysOnly: true })) {
      if (this.#marks.get(entry.keyBytes) === null) {
        waiting.push(entry);
      }
      if (waiting.length >= deletionsMax) {
        await flush();
      }
    }
    await flush();
    return counts;
  }

  async *#records(title: string): AsyncGenerator<KeyBackupRecord> {
    const prefix = Buffer.from(this.#prefix);
    for await (const records of recordsOf(this.#backup, title)) {
      yield* records
        .filter((record) => record.type === "key")
        .filter(({ key }) => prefix.equals(key.subarray(0, prefix.length)) && this.#isChosen(key));
    }
  }
}

/** Hashes the content of a key, and how it expires. A list lacks the length of a time to live. */
function markOf(entry: Entry): number {
  const { large, contentType, ttlGroup, expiresInMs } = entry;
  // Reading `value` throws for a large value.
  const content = large?.sha256 ?? hash("sha256", entry.value);
  const expiry = ttlGroup === undefined ? expiresInMs !== null : hash("sha256", ttlGroup);
  return Number.parseInt(hash("sha256", `${contentType} ${content} ${expiry}`).slice(0, 12), 16);
}
