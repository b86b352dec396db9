import { hash } from "node:crypto";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { storedPrefix } from "../chaos/stored-keys.ts";
import type { KvRecord } from "../checkers/kv-model.ts";
import type { Stage } from "./stage.ts";

/** The keys of a backup, without the stored keys. A large value appears as its digest. */
export interface Contents {
  readonly native: ReadonlyMap<string, KvRecord>;
  /** The keys of the namespace. */
  readonly etcd: ReadonlyMap<string, KvRecord>;
}

/** Size of the large values. Those above 1 MiB are stored in chunks. */
const largeBytes = 1.1 * 2 ** 20;

/** Returns a large value that differs for each `name` in each of its chunks. */
export function largeValueOf(name: string): string {
  return "".padEnd(largeBytes, hash("sha256", name));
}

/** Returns a small value as it is, and the digest of a large one. */
export function shortFormOf(value: string): string {
  return value.length > 2 ** 20 ? hash("sha256", value) : value;
}

/** The keys that are written at the start, with their values. The first value is large. */
export const heritagePrefix = "heritage/";
export const heritageEntries = Array.from({ length: 200 }, (_, at): readonly [string, string] => [
  `${heritagePrefix}${at}`,
  at === 0 ? largeValueOf("heritage") : `value ${at}`,
]);

/** Writes keys until each write is acknowledged. */
export async function putAll(stage: Stage, entries: typeof heritageEntries): Promise<void> {
  await Promise.all(
    entries.map(([key, text]) => stage.until(key, () => stage.client.put(key, text))),
  );
}

/** Returns the directory of the latest backup. */
export function backupPathOf(stage: Stage): string {
  return join(stage.options.directory, "backup");
}

/**
 * Takes a backup with the command, in place of the previous one, and reads it. Rejects unless it
 * has as many stored keys as were loaded.
 */
export async function takeBackup(stage: Stage): Promise<Contents> {
  const path = backupPathOf(stage);
  await rm(path, { recursive: true, force: true });
  await stage.command(() => ["backup", path]);
  const [native, etcd] = [new Map<string, KvRecord>(), new Map<string, KvRecord>()];
  const textOf = (bytes: Uint8Array): string => Buffer.from(bytes).toString();
  let stored = 0;
  for await (const { records } of (await readBackup(await openTarget(path))).batches()) {
    for (const record of records) {
      if (record.type === "key" && textOf(record.key).startsWith(storedPrefix)) {
        stored += 1;
      } else if (record.type === "key" || record.type === "namespace_key") {
        const large = record.type === "key" ? record.large : undefined;
        const value = large ? Buffer.from(large.sha256).toString("hex") : textOf(record.value);
        const found = { value, revision: Number(record.modRevision), version: record.version };
        (record.type === "key" ? native : etcd).set(textOf(record.key), found);
      }
    }
  }
  if (stored !== stage.stored.count) {
    throw new Error(`backup: it has ${stored} stored keys, not ${stage.stored.count}`);
  }
  return { native, etcd };
}

/** Returns a sentence for each key that has another text, or that only one side has. */
export function differences(
  expected: ReadonlyMap<string, string>,
  actual: ReadonlyMap<string, string>,
): readonly string[] {
  return [...new Set([...expected.keys(), ...actual.keys()])]
    .filter((key) => expected.get(key) !== actual.get(key))
    .map((key) => `${key} is ${actual.get(key) ?? "missing"}, not ${expected.get(key) ?? "gone"}`);
}
