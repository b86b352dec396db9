import { stat } from "node:fs/promises";
import { basename, dirname } from "node:path";
import { shellWord } from "../../cluster/diagnosis/shell-word.ts";
import { type Inventory, takeInventory } from "./archive/inventory.ts";
import { isBelowFile, isLeftover } from "./files/catalog.ts";
import { manifestFile } from "./files/manifest.ts";
import { readPast } from "./targets/chunk-queue.ts";
import { pathOf, type TargetListing, type Target } from "./targets/target.ts";

/** Number of folders that a message names. */
const foldersMax = 5;

/** Formats the name of a suggested backup, for example as a command. */
export type ShowTarget = (target: string, isEncrypted: boolean) => string;

/** Returns why a target has no manifest, and what its user has probably meant. */
export async function explainMissing(
  target: Target,
  signal?: AbortSignal,
  show: ShowTarget = (name) => name,
): Promise<string> {
  const listing = await listFolder(target, signal);
  if (listing === null) {
    return explainNoFolder(target, signal);
  }
  const missing = `${pathOf(target, manifestFile)} is missing`;
  if (listing.files.some(isLeftover)) {
    return `${missing}: the backup is incomplete. It was interrupted, or is still being written`;
  }
  const inventory = await takeInventory(target, signal);
  const refusal = `${missing}: ${target.name} is not a backup`;
  if (!inventory.backups.some(({ state }) => state !== "unreadable")) {
    return `${refusal}${contentHint(listing)}`;
  }
  const list = `\`flotilla backups ${shellWord(target.name)}\` lists them.`;
  const hints = suggestions(inventory, show);
  if (inventory.continuous?.periods.length) {
    hints.push(
      `Its continuous backup is newer: \`flotilla restore ${shellWord(target.name)} --at latest\`.`,
    );
  }
  return [`${refusal}, but its folders are. ${list}`, ...hints].join("\n");
}

/** Lists a target. Returns null if it does not exist, or is a file. */
export function listFolder(target: Target, signal?: AbortSignal): Promise<TargetListing | null> {
  return target
    .list(signal)
    .catch((error: Error) => (isBelowFile(error) ? null : Promise.reject(error)));
}

/** Returns what a target without backups holds instead, as the end of a sentence. */
export function contentHint({ files, folders }: TargetListing): string {
  if (files.includes("flotilla.json")) {
    return ". It is the data directory of a node, from which only that node can start";
  }
  if (folders.includes("member")) {
    return ". It looks like the data directory of etcd: start that etcd, and run `flotilla import --from-etcd URL`";
  }
  const names = folders.toSorted().map((name) => JSON.stringify(name));
  const more = names.length > foldersMax ? " and more" : "";
  return names.length === 0
    ? ""
    : `. Its folders are ${names.slice(0, foldersMax).join(", ")}${more}`;
}

/** Returns why a target is no folder: it does not exist, or it is a file. */
export async function explainNoFolder(target: Target, signal?: AbortSignal): Promise<string> {
  const { name } = target;
  if (basename(name) === manifestFile || isLeftover(basename(name))) {
    return `${name} is a file of a backup: name its folder, ${dirname(name)}`;
  }
  const isRemote = name.startsWith("s3://");
  const chunks = isRemote ? target.above()?.read(basename(name), signal) : undefined;
  const found = await (chunks ? readPast(chunks, 0) : stat(name)).catch(() => null);
  const asExport = `For an export, use \`flotilla import ${isRemote ? "FILE" : shellWord(name)}\``;
  return found === null
    ? `there is no backup at ${name}: it does not exist`
    : `${name} is a file, but a backup is a folder. ${asExport}`;
}

/** Returns the lines that name the backups worth restoring. `show` writes the target of one. */
export function suggestions({ backups, suggested }: Inventory, show: ShowTarget): string[] {
  const lines = suggested.flatMap((target, at) => {
    const backup = backups.find((each) => each.target === target);
    const keys = `${backup?.key_count} ${backup?.key_count === 1 ? "key" : "keys"}`;
    const which = at === 0 ? "The newest backup with data" : "An older backup with far more data";
    return [
      `${which} has ${keys} as of ${backup?.taken_at}:`,
      `  ${show(target, backup?.encrypted === true)}`,
    ];
  });
  if (backups.some(({ state }) => state === "unreadable")) {
    return [...lines, "Some backups there cannot be read, so their keys and times are unknown."];
  }
  return lines.length > 0 ? lines : ["No complete backup there has any key."];
}
