import type { StoredBackup } from "./store.ts";

/**
 * Returns the name of an attempt: its time, its cluster, and the step of the ledger at its claim.
 * The time is for people. Only the step decides the order, because clocks may be wrong.
 */
export function backupName(clusterId: string, step: number, atMs: number): string {
  const time = new Date(atMs).toISOString().replace(/[-:]|\.\d+/g, "");
  return `${time}-${clusterId.slice(0, clusterCharacters)}-${step}`;
}

const clusterCharacters = 12;

/** Returns the step in the name of an attempt of this cluster. Null for every other name. */
export function stepOf(name: string, clusterId: string): number | null {
  const match = /^\d{8}T\d{6}Z-(.+)-(0|[1-9]\d{0,14})$/.exec(name);
  return match?.[1] === clusterId.slice(0, clusterCharacters) ? Number(match[2]) : null;
}

/** The inputs of retention besides the content of the target. */
export interface Retention {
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
  const newestStep = stepOf(newest, clusterId) ?? 0;
  const own = stored
    .map((backup) => ({ ...backup, step: stepOf(backup.name, clusterId) ?? Infinity }))
    .filter(({ name, step }) => name === newest || step < newestStep)
    .sort((a, b) => b.step - a.step);
  const keptKeys: number[] = [];
  const names: string[] = [];
  for (const backup of own) {
    const isOwn = backup.state === "complete" && backup.clusterId === clusterId;
    if (backup.state === "incomplete" || (isOwn && failedNames.includes(backup.name))) {
      names.push(backup.name);
    } else if (isOwn) {
      if (keptKeys.filter((keys) => 2 * keys >= backup.keys).length >= keep) {
        names.push(backup.name);
      } else {
        keptKeys.push(backup.keys);
      }
    }
  }
  return names;
}
