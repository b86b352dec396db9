import { basename } from "node:path";
import { findBackup, type ListedBackup } from "./catalog.ts";
import { chainIn } from "./chains.ts";
import { type Base, type ChainSurvey, surveyChain } from "./timeline.ts";
import { allKeysOf } from "./counts.ts";
import { BackupError, damaged, hasCode } from "./failure.ts";
import { type Manifest, storedBytesOf } from "./manifest.ts";
import { pathOf, type Target } from "./target.ts";

/** One backup in a target. The properties have the names that they have in JSON. */
export interface InventoryItem {
  /** The text that names this backup in `flotilla restore`. */
  readonly target: string;
  /** `complete`: all files are there, with their sizes. Their content is not checked. */
  readonly state: "complete" | "unfinished" | "damaged" | "unreadable";
  /** Why the backup is not complete, or null. */
  readonly reason: string | null;
  /** This and the following properties are null without a readable manifest. */
  readonly taken_at: string | null;
  readonly cluster_id: string | null;
  /** Includes the keys of namespaces. */
  readonly key_count: number | null;
  readonly size_bytes: number | null;
  readonly encrypted: boolean | null;
}

/** The backups in a target. */
export interface Inventory {
  /** Oldest first. */
  readonly backups: readonly InventoryItem[];
  /**
   * The newest complete backup that has keys. The newest one with more than twice as many follows,
   * because clients may have written a few keys into a cluster that had lost all.
   */
  readonly suggested: readonly string[];
  /** Absent if the target has no continuous backup. */
  readonly continuous?: {
    /** The times in which any moment can be restored, oldest first. */
    readonly periods: readonly {
      cluster_id: string;
      from: string;
      until: string;
      target: string;
    }[];
    /** The segments that are missing or unreadable, as far as that shows without reading all. */
    readonly problems: readonly string[];
  };
}

/** An inventory, with the manifests from which it is made. */
export interface TargetSurvey {
  readonly inventory: Inventory;
  /** The complete backups. */
  readonly bases: readonly Base[];
  readonly chains: readonly ChainSurvey[];
}

/** Number of folders of a bucket that are read at the same time. */
const bucketWidth = 8;

/** Lists the backups of all clusters in a target and in its folders. It needs no key. */
export async function takeInventory(parent: Target, signal?: AbortSignal): Promise<Inventory> {
  return (await surveyTarget(parent, signal)).inventory;
}

/** Like `takeInventory`, for those who want to restore a moment. */
export async function surveyTarget(parent: Target, signal?: AbortSignal): Promise<TargetSurvey> {
  const listing = await parent.list(signal);
  const folders = (listing?.folders ?? []).filter((name) => name !== "lost+found");
  const others = folders.filter((name) => chainIn(parent, name) === null);
  const waiting = [parent, ...others.map((name) => parent.below(name))];
  const [backups, bases] = [new Array<InventoryItem>(), new Array<Base>()];
  const work = async (): Promise<void> => {
    for (let next = waiting.pop(); next !== undefined; next = waiting.pop()) {
      const found = await findBackup(basename(next.name), next, signal);
      if (found !== null) {
        const item = await itemOf(found, signal);
        backups.push(item);
        bases.push(...(item.state === "complete" ? [found as Base] : []));
      }
    }
  };
  // Calls to a dead mount would use up the threads that the database of a node needs.
  const width = parent.name.startsWith("s3://") ? bucketWidth : 1;
  await Promise.all(Array.from({ length: width }, work));
  backups.sort((a, b) => timeOf(a) - timeOf(b) || (a.target < b.target ? -1 : 1));
  const chains: ChainSurvey[] = [];
  for (const chain of folders.flatMap((name) => chainIn(parent, name) ?? [])) {
    chains.push(await surveyChain(chain, bases, signal));
  }
  const inventory = { backups, suggested: suggestedOf(backups) };
  const continuous = chains.length > 0 && { continuous: continuousOf(chains) };
  return { inventory: { ...inventory, ...continuous }, bases, chains };
}

function continuousOf(chains: readonly ChainSurvey[]): NonNullable<Inventory["continuous"]> {
  const periods = chains
    .flatMap(({ stretches }) => stretches)
    .flatMap(({ chain, end, bases: [base] }) => {
      const rest = { until: end.taken_at, target: chain.target.name };
      return base ? { cluster_id: end.cluster_id, from: base.manifest.taken_at, ...rest } : [];
    });
  periods.sort((a, b) => Date.parse(a.from) - Date.parse(b.from));
  return { periods, problems: chains.flatMap(({ problems }) => problems) };
}

async function itemOf(found: ListedBackup, signal?: AbortSignal): Promise<InventoryItem> {
  const { target, manifest } = found;
  const problem = manifest === null ? found.problem : await checkFiles(target, manifest, signal);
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

async function checkFiles(
  target: Target,
  { files }: Manifest,
  signal?: AbortSignal,
): Promise<BackupError | null> {
  for (const { name, bytes } of files) {
    const path = pathOf(target, name);
    try {
      const size = await target.sizeOf(name, signal);
      if (size !== bytes) {
        return damaged(path, `it has ${size} bytes instead of ${bytes}`);
      }
    } catch (error) {
      if (!(error instanceof BackupError)) {
        throw error;
      }
      return hasCode(error, "missing")
        ? new BackupError("damaged", `${path} is missing, but the manifest lists it`)
        : error;
    }
  }
  return null;
}

/** Without a manifest, only the name of a scheduled backup tells its time. */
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
