import { basename } from "node:path";
import type { storedBackupsSchema } from "../../../cluster/documents/backups.ts";
import type { Static } from "../../../cluster/documents/schema.ts";
import type { ListedBackup } from "../files/catalog.ts";
import { storedBytesOf } from "../files/manifest.ts";
import { allKeysOf } from "../records/counts.ts";
import type { Target } from "../targets/target.ts";
import { type Archive, type ClusterHistory, scanArchive } from "./archive.ts";
import {
  explainMissingStart,
  type ChainPeriod,
  periodsOf,
  scheduledNumber,
  takenAtMs,
} from "./timeline.ts";

/**
 * The backups in a target, and those that are suggested for a restore: the newest one with keys,
 * and an older one if it has more than twice as many. Clients may have written a few keys into a
 * cluster that had lost all.
 */
export type Inventory = Omit<Static<typeof storedBackupsSchema>, "target">;

/** One backup in a target. */
export type InventoryItem = Inventory["backups"][number];

/** Lists the backups of all clusters in a target and in its folders. It needs no key. */
export async function takeInventory(parent: Target, signal?: AbortSignal): Promise<Inventory> {
  const refused: string[] = [];
  const archive = await scanArchive(parent, {
    signal,
    onRefused: (_, { message }) => refused.push(message),
  });
  const backups = archive.backups.map(itemOf);
  backups.sort((a, b) => timeOf(a) - timeOf(b) || (a.target < b.target ? -1 : 1));
  const rows = archive.histories.map((history) =>
    restorablePeriods(history).map(({ stretch, span }) => ({
      ...{ cluster_id: history.clusterId, history: history.name },
      ...{
        from: new Date(span.from_ms).toISOString(),
        until: new Date(span.until_ms).toISOString(),
      },
      target: stretch.chain.target.name,
    })),
  );
  const periods = rows.sort((a, b) => ((a[0]?.from ?? "") < (b[0]?.from ?? "") ? -1 : 1)).flat();
  const problems = [
    ...refused,
    ...archive.chains.flatMap((it) => [
      ...explainMissingStart(it, archive.backups),
      ...it.problems.values(),
      ...(it.refusal ? [it.refusal.message] : []),
    ]),
  ];
  const continuous = archive.chains.length + refused.length > 0 && {
    continuous: { periods, problems },
  };
  return { backups, suggested: suggestedOf(inHistoryOrder(archive, backups)), ...continuous };
}

/** Returns the periods that a history can restore. Each begins at its first base backup. */
export function restorablePeriods({ chains }: ClusterHistory): ChainPeriod[] {
  return chains.flatMap((scanned) =>
    periodsOf(scanned).flatMap(({ stretch, span }) => {
      const base = stretch.bases[0]?.manifest;
      const named = scanned.head?.manifest.lineage?.bases.find(({ id }) => id === base?.backup_id);
      if (base === undefined || span.last < (named?.segment ?? 0)) {
        return [];
      }
      // The timestamp of a base is trusted only as far as the timestamps of the segments confirm
      // it.
      const isWithin = span.first < (named?.segment ?? Infinity);
      const { start } = stretch;
      const isTooEarly = base.revision > start.revision && takenAtMs(base) < takenAtMs(start);
      const ownMs = isTooEarly && named !== undefined ? Infinity : takenAtMs(base);
      const baseMs = Math.min(ownMs, named?.at_ms ?? Infinity);
      const fromMs = Math.max(span.from_ms, isWithin ? baseMs : 0);
      return fromMs <= span.until_ms ? { stretch, span: { ...span, from_ms: fromMs } } : [];
    }),
  );
}

/** Reorders the scheduled backups of each history by descent, because timestamps may be wrong. */
function inHistoryOrder({ histories }: Archive, items: readonly InventoryItem[]): InventoryItem[] {
  const byTarget = new Map(items.map((item) => [item.target, item]));
  const queues = new Map<string, string[]>();
  for (const { backups } of histories) {
    const queue = backups.filter((it) => scheduledNumber(it) >= 0).map(({ target }) => target.name);
    queue.forEach((name) => queues.set(name, queue));
  }
  return items.map((item) => byTarget.get(queues.get(item.target)?.shift() ?? "") ?? item);
}

function itemOf({ target, manifest, problem }: ListedBackup): InventoryItem {
  const isUnfinished = problem?.code === "missing";
  const fault = problem?.code === "damaged" ? "damaged" : "unreadable";
  return {
    target: target.name,
    state: problem === null ? "complete" : isUnfinished ? "unfinished" : fault,
    reason: isUnfinished
      ? `${target.name} was interrupted, or is still being written`
      : (problem?.message ?? null),
    taken_at: manifest?.taken_at ?? null,
    cluster_id: manifest?.cluster_id ?? null,
    key_count: manifest && allKeysOf(manifest.counts),
    size_bytes: manifest && storedBytesOf(manifest),
    encrypted: manifest && manifest.encryption !== null,
  };
}

/** Returns the time of a backup: from its manifest, or else from the name of a scheduled backup. */
function timeOf({ taken_at: takenAt, target }: InventoryItem): number {
  return takenAt === null ? (timeInName(basename(target)) ?? 0) : Date.parse(takenAt);
}

/** Returns the time with which the name of a scheduled backup begins, or null. */
function timeInName(name: string): number | null {
  const [, ...parts] = /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z-/.exec(name) ?? [];
  return Date.parse(`${parts.slice(0, 3).join("-")}T${parts.slice(3).join(":")}Z`) || null;
}

function suggestedOf(backups: readonly InventoryItem[]): string[] {
  const newestAbove = (keys: number) =>
    backups.findLast(({ state, key_count: count }) => state === "complete" && Number(count) > keys);
  const newest = newestAbove(0);
  const fuller = newest && newestAbove(2 * Number(newest.key_count));
  return [newest, fuller].flatMap((each) => each?.target ?? []);
}
