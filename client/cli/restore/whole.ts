/**
 * The command's side of a whole restore. It checks every byte of the backup first, and only then
 * closes the cluster, sends the records, and opens the cluster. Each request can be repeated, so
 * the same command continues an interrupted restore.
 */
import { hash, randomBytes } from "node:crypto";
import { counted } from "../../../cluster/plural.ts";
import { contentsOf, storedBytesOf } from "../../../storage/backup/files/manifest.ts";
import { isNamespaceItem } from "../../../storage/backup/records/namespace-records.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import {
  type BackupRecord,
  blockOf,
  decodeBlock,
} from "../../../storage/backup/records/records.ts";
import type { Caller } from "../../connection/caller.ts";
import { randomName } from "../../base/encoding.ts";
import { hasCode } from "../../base/errors.ts";
import { type Document, paths, pathWith } from "../../connection/http/wire.ts";
import { advised } from "../base/advice.ts";
import { namespacesText } from "../backup/summary.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { minRevisionOf } from "../base/min-revision.ts";
import { formatOf, note, write } from "../base/output.ts";
import type { FinalReport } from "./conclusion.ts";
import { NamespaceSender } from "./namespace-sender.ts";
import { noteReplacedSettings } from "./namespace-settings.ts";
import { sendNamespaces } from "./namespaces.ts";
import { checkRequestSize, LargestRequest, post } from "./requests.ts";
import { DiskEstimate } from "./disk-estimate.ts";
import { noteUngrouped, recordsOf, send } from "./sender.ts";
import { explainingInterruption, sameCommand } from "./interruptions.ts";

const dataTypes: ReadonlySet<string> = new Set(["group", "key", "upload", "chunk", "answer"]);

/** A restore that has closed the cluster. */
interface BegunRestore {
  readonly run: string;
  /** The records that the last request needs. */
  readonly outline: Uint8Array;
  readonly needsRecords: boolean;
}

/** Restores a whole backup into an empty cluster. */
export async function restoreWhole(
  input: Input,
  caller: Caller,
  backup: Backup,
): Promise<FinalReport> {
  const { backup_id: id, taken_at: takenAt } = backup.manifest;
  const counts = contentsOf(backup.manifest);
  const begun = await beginWhole(input, caller, backup);
  const facts = { backup_id: id, taken_at: takenAt, ...counts, dry_run: input.has("dryRun") };
  const namespaces = counts.namespaces > 0 ? `, ${namespacesText(counts)},` : "";
  const what = `${counted(counts.keys, "key")}${namespaces} and ${counted(counts.users, "user")} as of ${takenAt}`;
  if (facts.dry_run) {
    return {
      document: facts,
      sentence: `The backup ${id} can be restored, with ${what}.`,
      facts: [{ caller, states: ["open", "switched", "restoring", "standby"] }],
    };
  }
  const document = await withAdvice(sameCommand(input, backup), async () => {
    const ungrouped = begun.needsRecords ? await loadWhole(caller, backup, begun.run) : 0;
    const rest = await finishWhole(input, caller, begun);
    noteUngrouped(ungrouped);
    return { ...facts, ungrouped_keys: ungrouped, ...rest };
  });
  return {
    document,
    sentence: `Restored the backup ${id}, with ${what}.`,
    facts: [{ caller, states: ["open", "protected"] }],
  };
}

/** Checks a backup and the cluster, and closes the cluster unless this is a dry run. */
async function beginWhole(input: Input, caller: Caller, backup: Backup): Promise<BegunRestore> {
  const { outline, needs, heads, diskBytes } = await inspectBackup(backup);
  const { largest, times } = needs;
  await checkRequestSize(caller, needs.request.bytes);
  const run = randomName();
  // Only the last request decides about tokens.
  const restoreQuery = restoreQueryOf(input, run, input.has("recoverAdministrator") ? "" : null);
  const capacity = input.has("skipSizeCheck") ? {} : { ...times, disk_bytes: diskBytes };
  const query = { ...restoreQuery, ...largest, ...capacity, dry_run: input.has("dryRun") };
  const advice = query.dry_run
    ? "Nothing was changed."
    : `If the cluster is closed now, ${sameCommand(input, backup)}.`;
  return explainingInterruption(
    () => advice,
    async () => {
      const begun = await post(caller, pathWith(paths.restores, query), outline);
      noteKept(begun);
      await noteReplacedSettings(caller, heads);
      return { run, outline, needsRecords: begun["needs_records"] === true };
    },
  );
}

/** Sends the keys and namespaces of a backup. Returns the number of keys that lost their group. */
async function loadWhole(caller: Caller, backup: Backup, run: string): Promise<number> {
  const sent = await send(caller, backup, {
    title: "Restored",
    path: pathWith(`${paths.restores}/records`, { run }),
    isWanted: ({ type }) => dataTypes.has(type),
  });
  if (backup.manifest.counts.namespaces > 0) {
    const records = recordsOf(backup, "Restored");
    await sendNamespaces(records, (head) => new NamespaceSender(caller, head, run));
  }
  return sent.ungrouped_keys;
}

/** Adds the users, and opens the cluster. Returns the token of a new administrator, if any. */
export async function finishWhole(
  input: Input,
  caller: Caller,
  { run, outline }: Omit<BegunRestore, "needsRecords">,
): Promise<{ token?: string }> {
  const token = input.has("recoverAdministrator") ? newToken() : null;
  if (token !== null) {
    // Show the token before it is needed, so that no interruption can lock the operator out.
    await showToken(input, token);
  }
  await post(
    caller,
    pathWith(`${paths.restores}/finish`, restoreQueryOf(input, run, token)),
    outline,
  );
  if (!input.has("keepTokens")) {
    noteDropped(outline);
  }
  return token === null ? {} : { token };
}

function noteDropped(outline: Uint8Array): void {
  const users = decodeBlock(Buffer.from(outline)).flatMap((it) =>
    it.type === "user" ? [it.user] : [],
  );
  for (const [kind, command, exist] of [
    ["tokens", "token create", users.some(({ tokens }) => tokens.length > 0)],
    ["login rules", "login add", users.some(({ logins }) => logins !== undefined)],
  ] as const) {
    // Without an outline, a standby adds the users that it keeps.
    if (exist || outline.length === 0) {
      const which = exist ? `The ${kind} in the backup` : `Any ${kind} of the first cluster`;
      note(`${which} are not valid: create new ones with \`flotilla ${command}\`.`);
    }
  }
}

/** Returns the parameters that decide about tokens and revisions. */
export function restoreQueryOf(input: Input, run: string, token: string | null) {
  const administrator = token !== null && hash("sha256", token, "hex");
  return {
    run,
    keep_tokens: input.has("keepTokens"),
    administrator_hash: administrator,
    min_revision: minRevisionOf(input),
  };
}

/** Checks every byte of a backup. Returns what the cluster must know before it takes records. */
async function inspectBackup(backup: Backup) {
  const outline: BackupRecord[] = [];
  const needs = new RestoreNeeds();
  const disk = new DiskEstimate();
  for await (const records of recordsOf(backup, "Verified")) {
    for (const record of records) {
      needs.add(record);
      disk.add(record);
      if (isOutline(record)) {
        outline.push(record);
      }
    }
  }
  const heads = outline.filter((record) => record.type === "namespace");
  const diskBytes = disk.bytes(storedBytesOf(backup.manifest));
  return { needs, outline: bodyOf(outline), heads, diskBytes };
}

/** Returns whether a record belongs to the outline of a backup, and not to its data. */
export function isOutline(record: BackupRecord): boolean {
  return !dataTypes.has(record.type) && !isNamespaceItem(record);
}

/** Returns records as the body of a request. */
export function bodyOf(records: readonly BackupRecord[]): Uint8Array {
  return Buffer.concat(records.map(blockOf));
}

/** Collects what some records ask of a cluster, with the names that the nodes use. */
export class RestoreNeeds {
  readonly largest = { largest_key_bytes: 0, largest_value_bytes: 0, large_value_bytes: 0 };
  readonly times = { ttl_count: 0, ttl_key_bytes: 0 };
  readonly request = new LargestRequest();

  add(record: BackupRecord): void {
    const { largest, times } = this;
    this.request.add(record);
    if (record.type === "key" || record.type === "group") {
      const name = record.type === "key" ? record.key : record.name;
      largest.largest_key_bytes = Math.max(largest.largest_key_bytes, name.length);
    }
    if (record.type === "group") {
      times.ttl_count += 1;
      times.ttl_key_bytes += record.name.length;
    }
    if (record.type === "key") {
      largest.largest_value_bytes = Math.max(largest.largest_value_bytes, record.value.length);
      largest.large_value_bytes = Math.max(largest.large_value_bytes, record.large?.sizeBytes ?? 0);
    }
  }
}

function newToken(): string {
  return `flt_${randomBytes(32).toString("base64url")}`;
}

async function showToken(input: Input, token: string): Promise<void> {
  const sentence = "The token of the new administrator works when the restore is complete:";
  if (formatOf(input) === "json") {
    note(`${sentence} ${token}`);
  } else {
    note(sentence);
    await write(`${token}\n`).catch((error: unknown) => {
      const isUnread = error instanceof Exit && error.code === exitCodes.ok;
      throw isUnread ? new Error("the token cannot be shown, because the output is closed") : error;
    });
  }
}

/** Names the users and roles that the answer to the first request leaves as they are. */
export function noteKept(begun: Document): void {
  for (const what of ["users", "roles"]) {
    const names = begun[`kept_${what}`];
    if (Array.isArray(names) && names.length > 0) {
      const more = names.length > 20 ? ` and ${names.length - 20} more` : "";
      note(
        `These ${what} exist already, and stay as they are: ${names.slice(0, 20).join(", ")}${more}`,
      );
    }
  }
}

/** Runs the steps during which the cluster is closed. Their failure says how to go on. */
async function withAdvice<T>(again: string, steps: () => Promise<T>): Promise<T> {
  const repeat = `Clients are refused until you ${again}, or give up with \`flotilla restore --abandon\`.`;
  try {
    return await explainingInterruption(() => repeat, steps);
  } catch (error) {
    if (hasCode(error, "cluster_refuses")) {
      throw error;
    }
    // The last request turns access control on, so its repetition can lack a token.
    const advice = hasCode(error, "unauthenticated")
      ? "The restore may be complete, and have turned access control on: see `flotilla status`."
      : repeat;
    throw advised(error, advice);
  }
}
