import { counted } from "../../../cluster/plural.ts";
import {
  isNamespaceItem,
  type NamespaceHead,
  restoredRevision,
} from "../../../storage/backup/records/namespace-records.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import type { Caller } from "../../connection/caller.ts";
import { foreignAnswer } from "../../connection/failed-attempt.ts";
import { NamespaceAdmin } from "../../calls/admin/namespaces.ts";
import { advised } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { minRevisionOf } from "../base/min-revision.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { FinalReport } from "./conclusion.ts";
import { NamespaceSender } from "./namespace-sender.ts";
import { noteKeptSettings } from "./namespace-settings.ts";
import { recordsOf } from "./sender.ts";
import { explainingInterruption, sameCommand } from "./interruptions.ts";

/** Begins and fills each namespace among some records for which `senderOf` returns a sender. */
export async function sendNamespaces(
  batches: AsyncIterable<readonly BackupRecord[]>,
  senderOf: (head: NamespaceHead) => NamespaceSender | null,
  isStandby = false,
): Promise<void> {
  let sender: NamespaceSender | null = null;
  for await (const records of batches) {
    for (const record of records) {
      if (record.type === "namespace") {
        await sender?.flush();
        sender = senderOf(record);
        await sender?.begin();
      } else if ((isStandby && record.type === "drop") || isNamespaceItem(record)) {
        await sender?.add(record);
      }
    }
  }
  await sender?.flush();
}

/** Restores one namespace of a backup into a cluster that serves clients. */
export async function restoreNamespace(
  input: Input,
  caller: Caller,
  backup: Backup,
  original: string,
): Promise<FinalReport> {
  const { backup_id: id, taken_at: takenAt } = backup.manifest;
  const head = await headOf(backup, original);
  const name = input.text("as") ?? original;
  const minRevision = minRevisionOf(input) ?? 0;
  const revisionNow = () => Math.max(restoredRevision(head.revision, Date.now()), minRevision);
  let revision = revisionNow();
  const isDryRun = input.has("dryRun");
  const sender = new NamespaceSender(caller, { ...head, name });
  await sender.check();
  if (!sender.hasAttempt) {
    throw foreignAnswer(caller.endpoints.urls.join());
  }
  if (!isDryRun) {
    const again = sameCommand(input, backup);
    await explainingInterruption(
      () => sender.advice(again),
      async () => {
        const records = recordsOf(backup, "Restored");
        await sendNamespaces(records, (each) => (each.name === original ? sender : null));
        revision = revisionNow();
        await sender.end(revision);
      },
    ).catch((error: unknown) => {
      throw sender.hasBegun ? advised(error, sender.advice(again)) : error;
    });
  }
  await noteKeptSettings(caller, { ...head, name });
  const facts = { backup_id: id, taken_at: takenAt, namespace: name, keys: head.keys };
  const contradiction = async () =>
    isDryRun ? null : contradictionOfLoad(caller, name, sender.shard);
  return {
    document: { ...facts, revision, dry_run: isDryRun },
    sentence: `${isDryRun ? "Would restore" : "Restored"} the namespace ${name}, with ${counted(head.keys, "key")} as of ${takenAt}.`,
    facts: [{ caller, states: ["open"], contradiction }],
  };
}

/** Resolves to null if the namespace is open in the shard that the command has loaded. */
async function contradictionOfLoad(caller: Caller, name: string, shard: number | undefined) {
  const found = (await new NamespaceAdmin(caller).list()).find((it) => it.name === name);
  if (found === undefined || found.shard !== shard) {
    return `the cluster lacks the namespace ${name} that this command has loaded`;
  }
  return found.state === "open" ? null : `the namespace ${name} is ${found.state}`;
}

/** Checks every byte of a backup, and returns the first record of a namespace. */
async function headOf(backup: Backup, name: string): Promise<NamespaceHead> {
  const heads: NamespaceHead[] = [];
  for await (const records of recordsOf(backup, "Verified")) {
    heads.push(...records.filter((record) => record.type === "namespace"));
  }
  const head = heads.find((each) => each.name === name);
  if (head === undefined) {
    const names = heads.map((each) => JSON.stringify(each.name)).join(", ") || "none";
    throw new Exit(exitCodes.notFound, `the backup has no namespace "${name}"; it has ${names}`);
  }
  return head;
}
