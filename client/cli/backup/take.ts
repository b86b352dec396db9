import { resolve } from "node:path";
import { counted } from "../../../cluster/plural.ts";
import { allKeysOf } from "../../../storage/backup/records/counts.ts";
import { hasCode } from "../../../storage/backup/targets/backup-error.ts";
import {
  manifestFile,
  storedBytesOf,
  type Manifest,
} from "../../../storage/backup/files/manifest.ts";
import { acceptingLoss, partialManifestFile } from "../../../storage/backup/partial.ts";
import { BackupAborted } from "../../../storage/backup/records/records.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import { describeFailure, Exit, exitCodes } from "../base/failure.ts";
import { Interrupts } from "../watchdog/interrupts.ts";
import type { Input } from "../base/input.ts";
import { note } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import type { Connection } from "../connect/settings.ts";
import { keyOf, targetOf } from "./arguments.ts";
import { printSummary } from "./summary.ts";

/** Takes a backup. The first signal deletes its unfinished files, and a second one ends at once. */
export async function backup(input: Input, { caller, client }: Connection): Promise<void> {
  const target = await targetOf(input, "write");
  const key = await keyOf(input);
  const interrupts = new Interrupts();
  interrupts.onSignal = (_signal, isFirst) => {
    if (!isFirst) {
      interrupts.endBySignal();
      process.exit();
    }
  };
  const { signal } = interrupts;
  const progress = startProgress("Backing up", null);
  const onKeys = (count: number): void => progress.advance(count);
  const stored = new Set<string>();
  const onNamespace = (name: string): void => void stored.add(name);
  const lost: string[] = [];
  try {
    const stream = acceptingLoss(client.backup({ signal }), (text) => lost.push(text));
    const writing = writeBackup(target, stream, {
      isPartial: () => lost.length > 0,
      key,
      signal,
      onKeys,
      onNamespace,
    });
    const manifest = await writing.finally(() => progress.end());
    if (lost.length > 0) {
      const lines = [
        `the backup is not complete: ${lost.join()}`,
        `${target.name} has the other ${counted(allKeysOf(manifest.counts), "key")}, but does not count as a backup.`,
        `To accept the loss and restore them, rename its file ${partialManifestFile} to ${manifestFile}.`,
      ];
      throw new Exit(exitCodes.unavailable, lines.join("\n"));
    }
    const omitted = await noteOmissions(client, stored, signal);
    printSummary(input, `The backup in ${target.name} is complete`, target, manifest, {
      omitted_namespaces: omitted,
    });
    await reportBackup(caller, target, manifest);
  } catch (error) {
    if (error instanceof Exit) {
      throw error;
    }
    if (hasCode(error, "unknown")) {
      const advice = "The backup may be complete: check it with `flotilla verify`.";
      throw new Exit(exitCodes.unavailable, `${error.message}\n${advice}`);
    }
    if (interrupts.hasArrived()) {
      interrupts.endBySignal();
      throw new Exit(Number(process.exitCode), "interrupted\nNo backup was stored.");
    }
    const { code, text } = describeFailure(error);
    const exitCode = error instanceof BackupAborted ? exitCodes.unavailable : code;
    throw new Exit(exitCode, `${text}\nNo backup was stored.`);
  }
}

/**
 * Warns of each namespace that the cluster has and a complete backup lacks. Returns their names, or
 * null if the cluster does not tell. That is only noted, because the backup is good.
 */
async function noteOmissions(
  client: Connection["client"],
  stored: ReadonlySet<string>,
  signal: AbortSignal,
): Promise<readonly string[] | null> {
  try {
    const all = await client.namespaces.list({ signal });
    const omitted = all.filter(({ name }) => !stored.has(name));
    for (const { name, state } of omitted) {
      const reason =
        state === "loading"
          ? "a restore or an import has not ended. `flotilla status` names the next step"
          : "it was not open to clients when the backup began";
      note(`Warning: the backup lacks the namespace ${name}: ${reason}.`);
    }
    return omitted.map(({ name }) => name);
  } catch (error) {
    note(`Could not check that the backup has every namespace: ${describeFailure(error).text}`);
    return null;
  }
}

/** Tells the cluster of a complete backup. A failure is only noted, because the backup is good. */
async function reportBackup(caller: Caller, { name }: Target, manifest: Manifest): Promise<void> {
  const report = {
    target: name.startsWith("s3://") ? name : resolve(name),
    cluster_id: manifest.cluster_id,
    taken_at: manifest.taken_at,
    size_bytes: storedBytesOf(manifest),
    key_count: allKeysOf(manifest.counts),
  };
  try {
    await callJson(caller, "PUT", "/v1/backups/manual", { timeout: "5s" }, report);
  } catch (error) {
    note(`\`flotilla status\` may not show this backup: ${describeFailure(error).text}`);
  }
}
