import { counted } from "../../../cluster/plural.ts";
import { containsKey } from "../../../cluster/sharding/arcs.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import {
  type BackupRecord,
  blockOf,
  type KeyBackupRecord,
} from "../../../storage/backup/records/records.ts";
import { paths, pathWith } from "../../connection/http/wire.ts";
import { advised } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { formatOf, print } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import type { FinalReport } from "./conclusion.ts";
import { PrefixDifference } from "./prefix-difference.ts";
import { hashesOf, type LostParts } from "./lost-keys.ts";
import { post } from "./requests.ts";
import { type KeyCounts, noteUngrouped, recordsOf, send } from "./sender.ts";
import { explainingInterruption, sameCommand } from "./interruptions.ts";

/** The choices of `--on-conflict`. */
export const conflictActions = ["fail", "skip", "overwrite"] as const;

/** The keys that a restore brings back, and what happens to keys that have changed. */
export interface KeySelection {
  readonly prefix: string;
  /** Unless it is null, only these keys with the prefix return. */
  readonly lost: LostParts | null;
  readonly onConflict: (typeof conflictActions)[number];
}

const choose = "Add --on-conflict skip to keep them, or --on-conflict overwrite to replace them.";

/** Brings the keys with a prefix back into a cluster that serves clients. */
export async function restorePrefix(
  input: Input,
  { caller, client }: Connection,
  backup: Backup,
  { prefix, lost, onConflict }: KeySelection,
): Promise<FinalReport> {
  const { backup_id: id, taken_at: takenAt } = backup.manifest;
  const arcs = lost && (await hashesOf(caller, lost));
  const isChosen = (name: Uint8Array): boolean => arcs === null || containsKey(arcs, name);
  const isWritten = wanted(Buffer.from(prefix), isChosen);
  const isWanted = (record: BackupRecord) =>
    record.type !== "upload" && record.type !== "chunk" && isWritten(record);
  const route = (query: { dry_run: true } | { on_conflict: string }) =>
    pathWith(`${paths.restores}/prefix`, { backup_id: id, prefix, ...query });
  const isDryRun = input.has("dryRun");
  if ((await countOf(backup, isWanted)) === 0) {
    const which = lost === null ? `that begins with "${prefix}"` : "that these options choose";
    throw new Exit(exitCodes.notFound, `the backup has no key ${which}`);
  }
  let counts: KeyCounts | null = null;
  if (isDryRun || onConflict === "fail") {
    const path = route({ dry_run: true });
    counts = await send(caller, backup, { title: "Compared", path, isWanted });
    refuseConflicts(counts, onConflict, "Nothing was changed.");
    if (onConflict === "overwrite") {
      // The nodes compare only the contents, but an overwrite also restores times to live.
      const difference = new PrefixDifference(client, backup, prefix, isChosen);
      await difference.read();
      const { returning, changing, unchanged } = await difference.preview(probeOf(caller, id));
      const written = returning.count + changing.count;
      counts = { ...counts, written_keys: written, unchanged_keys: unchanged, conflicting_keys: 0 };
    }
  }
  if (counts === null || !isDryRun) {
    const path = route({ on_conflict: onConflict === "overwrite" ? onConflict : "skip" });
    counts = await withAdvice(input, backup, () =>
      send(caller, backup, { title: "Restored", path, isWanted: isWritten }),
    );
    refuseConflicts(counts, onConflict, "Clients wrote them meanwhile; the others are restored.");
  }
  noteUngrouped(counts.ungrouped_keys);
  const { written_keys: written, unchanged_keys: unchanged, conflicting_keys: skipped } = counts;
  return {
    document: { backup_id: id, taken_at: takenAt, ...counts, dry_run: isDryRun },
    sentence: `${isDryRun ? "Would restore" : "Restored"} ${counted(written, "key")} as of ${takenAt}; ${unchanged} unchanged, ${skipped} skipped.`,
    facts: [{ caller, states: ["open"] }],
  };
}

/** Makes the keys with a prefix what they are in a backup, while clients work. */
export async function restoreExactly(
  input: Input,
  { caller, client }: Connection,
  backup: Backup,
  prefix: string,
): Promise<FinalReport> {
  const { backup_id: id, taken_at: takenAt } = backup.manifest;
  const facts = { backup_id: id, taken_at: takenAt, dry_run: input.has("dryRun") };
  const isWanted = wanted(Buffer.from(prefix));
  // A wrong prefix or moment must not delete all keys.
  if ((await countOf(backup, isWanted)) === 0) {
    const why = `no key began with "${prefix}" at ${takenAt}, so nothing was changed`;
    throw new Exit(
      exitCodes.notFound,
      `${why}. \`flotilla del --prefix\` deletes the present ones.`,
    );
  }
  const difference = new PrefixDifference(client, backup, prefix);
  await difference.read();
  if (facts.dry_run) {
    const { returning, changing, going, unchanged } = await difference.preview(probeOf(caller, id));
    const counts = {
      written_keys: returning.count + changing.count,
      unchanged_keys: unchanged,
      deleted_keys: going.count,
    };
    const samples = { returning: returning.json, changing: changing.json, going: going.json };
    const lines = [...returning.lines("return"), ...changing.lines("change"), ...going.lines("go")];
    if (formatOf(input) !== "json") {
      lines.forEach((line) => print(line));
    }
    const sentence = `As of ${takenAt}, ${counted(returning.count, "key")} would return, ${changing.count} would change and ${going.count} would go; ${unchanged} unchanged.`;
    const document = { ...facts, ...counts, returning_keys: returning.count, ...samples };
    return { document, sentence, facts: [{ caller, states: ["open"] }] };
  }
  const path = pathWith(`${paths.restores}/prefix`, {
    backup_id: id,
    prefix,
    on_conflict: "overwrite",
  });
  const pass = { title: "Restored", path, isWanted };
  const counts = await withAdvice(input, backup, () => send(caller, backup, pass));
  const { deleted, kept } = await withAdvice(input, backup, () => difference.deleteOthers());
  noteUngrouped(counts.ungrouped_keys);
  const others =
    kept > 0 ? ` Clients have changed ${counted(kept, "key")} meanwhile, which stay.` : "";
  return {
    document: { ...facts, ...counts, conflicting_keys: kept, deleted_keys: deleted },
    sentence: `Restored ${counted(counts.written_keys, "key")} as of ${takenAt}, and deleted ${deleted}; ${counts.unchanged_keys} unchanged.${others}`,
    facts: [{ caller, states: ["open"] }],
  };
}

/** Returns a function that asks whether a restore would write a large value which exists. */
function probeOf(caller: Connection["caller"], id: string) {
  const path = pathWith(`${paths.restores}/prefix`, { backup_id: id, prefix: "", dry_run: true });
  return async (record: KeyBackupRecord): Promise<boolean> =>
    (await post(caller, path, blockOf({ ...record, group: null })))["written_keys"] === 1;
}

function wanted(
  prefix: Buffer,
  isChosen: (name: Uint8Array) => boolean = () => true,
): (record: BackupRecord) => boolean {
  const matches = (name: Uint8Array) =>
    prefix.equals(name.subarray(0, prefix.length)) && isChosen(name);
  return (record) =>
    "key" in record
      ? record.type !== "namespace_key" && matches(record.key)
      : record.type === "group" && matches(record.name);
}

/** Checks every byte of a backup, and counts the wanted keys. */
async function countOf(backup: Backup, isWanted: (record: BackupRecord) => boolean) {
  let count = 0;
  for await (const records of recordsOf(backup, "Verified")) {
    count += records.filter((record) => record.type === "key" && isWanted(record)).length;
  }
  return count;
}

function refuseConflicts(counts: KeyCounts, onConflict: string, state: string): void {
  if (onConflict === "fail" && counts.conflicting_keys > 0) {
    const found = `the cluster has other values for ${counted(counts.conflicting_keys, "key")}`;
    const missing = `and lacked ${counts.written_keys}`;
    throw new Exit(exitCodes.preconditionFailed, `${found}, ${missing}. ${state}\n${choose}`);
  }
}

/** Runs a step that writes keys. Its failure says how to go on. */
function withAdvice<T>(input: Input, backup: Backup, step: () => Promise<T>): Promise<T> {
  const advice = `Some keys may be restored. For the rest, ${sameCommand(input, backup)}.`;
  return explainingInterruption(() => advice, step).catch((error: unknown) => {
    throw advised(error, advice);
  });
}
