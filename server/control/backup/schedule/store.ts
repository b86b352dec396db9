import type {
  SegmentExpiryOptions,
  KeptBackups,
} from "../../../../storage/backup/continuous/expiry.ts";
import type { Inventory } from "../../../../storage/backup/archive/inventory.ts";

/** The target of the schedule, which holds each backup under a name of its own. */
export interface BackupStore {
  /** Returns the text that names a backup in `flotilla restore`. */
  targetOf(name: string): string;
  /**
   * Stores a stream of encoded records as a backup. Resolves to the names of its namespaces.
   * Rejects with `PartlyStored` if the stream lacks keys.
   */
  write(name: string, stream: AsyncIterable<Uint8Array>, work: Work): Promise<readonly string[]>;
  /** Reads every byte of a backup. Rejects if the backup cannot be restored. */
  verify(name: string, work: Work): Promise<{ readonly bytes: number; readonly keys: number }>;
  /** Returns the backups whose names pass the test, complete or not. */
  list(isWanted: (name: string) => boolean, work: Work): Promise<readonly StoredBackup[]>;
  /** Deletes the segments of continuous backup that only old points need. */
  expireChains(expiry: SegmentExpiryOptions, work: Work): Promise<KeptBackups>;
  /** Resolves to whether a backup or a segment of any cluster has keys, or may have some. */
  readonly hasKeys: () => Promise<boolean>;
  /** Lists the backups of all clusters for people. Settles within some seconds. */
  inventory(): Promise<Inventory & { readonly target: string }>;
  /** Deletes the files of a backup. Does nothing if there are none. */
  delete(name: string, work: Work): Promise<void>;
  /** Receives the target of the cluster's last scheduled backup. */
  onStored?(target: string): void;
}

/** Says that the files of a backup have all but some lost keys. They do not count as a backup. */
export class PartlyStored extends Error {
  override readonly name = "PartlyStored";
}

/** Lets the task that runs an operation on the target cancel it, and see its progress. */
export interface Work {
  readonly signal: AbortSignal;
  /** Must be called whenever data has moved. An attempt without progress is given up. */
  readonly onProgress: () => void;
}

/** A backup in the target. */
export type StoredBackup = { readonly name: string } & (
  | {
      readonly state: "complete";
      readonly clusterId: string;
      readonly keys: number;
      readonly revision: number;
    }
  /** It has no manifest. */
  | { readonly state: "incomplete" }
  /** Its manifest is damaged, or is from a newer release. */
  | { readonly state: "unreadable" }
);
