import { recoveryJump } from "../../../../cluster/types.ts";
import { shortIdLength } from "../../../../storage/backup/archive/chains.ts";
import type { StoredBackup } from "./store.ts";

/** More steps than a ledger makes between two recoveries. */
const stepsMax = 1e10;

/**
 * Returns the number of an attempt, from the epoch of the map and the step of the ledger at its
 * lease. A recovery of the meta shard may turn the step back, but it makes the epoch jump.
 */
export function backupNumber(epoch: number, step: number): number {
  return Math.floor(epoch / recoveryJump) * stepsMax + step;
}

/**
 * Returns the name of an attempt: its time, its cluster and its number. The time is for people.
 * Only the number decides the order, because clocks may be wrong.
 */
export function backupName(clusterId: string, number: number, atMs: number): string {
  const time = new Date(atMs).toISOString().replace(/[-:]|\.\d+/g, "");
  return `${time}-${clusterId.slice(0, shortIdLength)}-${number}`;
}

/** Returns the number in the name of an attempt of this cluster. Null for every other name. */
export function numberOf(name: string, clusterId: string): number | null {
  const match = /^\d{8}T\d{6}Z-(.+)-(0|[1-9]\d{0,14})$/.exec(name);
  return match?.[1] === clusterId.slice(0, shortIdLength) ? Number(match[2]) : null;
}

interface Retention {
  readonly clusterId: string;
  /** The backup that has just been verified. */
  readonly newest: string;
  readonly failedNames: readonly string[];
  readonly keep: number;
}

/**
 * Returns the names of the backups to delete: the leftovers of failed attempts, and each backup
 * that has `keep` successors. A newer backup with less than half of its keys is no successor. So a
 * cluster that has lost its data keeps the backups that have it.
 */
export function expired(stored: readonly StoredBackup[], retention: Retention): string[] {
  const { clusterId, newest, failedNames, keep } = retention;
  if (!stored.some(({ name, state }) => name === newest && state === "complete")) {
    return [];
  }
  const newestNumber = numberOf(newest, clusterId) ?? 0;
  const own = stored
    .map((backup) => ({ ...backup, number: numberOf(backup.name, clusterId) ?? Infinity }))
    .filter(({ name, number }) => name === newest || number < newestNumber)
    .sort((a, b) => b.number - a.number);
  const keptKeys: number[] = [];
  const names: string[] = [];
  for (const backup of own) {
    const isOwn = backup.state === "complete" && backup.clusterId === clusterId;
    const hasFailed = failedNames.includes(backup.name);
    // A recovery since the attempt may have lost the record of its success.
    const isCertain = backup.number >= newestNumber - (newestNumber % stepsMax);
    if (backup.state === "incomplete" || (isOwn && hasFailed && isCertain)) {
      names.push(backup.name);
    } else if (isOwn) {
      if (keptKeys.filter((keys) => 2 * keys >= backup.keys).length >= keep) {
        names.push(backup.name);
      } else if (!hasFailed) {
        keptKeys.push(backup.keys);
      }
    }
  }
  return names;
}
