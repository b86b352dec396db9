import { resolve, sep } from "node:path";
import type { ArchiverRecord } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { mistakeIn, parseTarget } from "../../../storage/backup/targets/open-target.ts";
import { unfitForChains } from "../../../storage/backup/targets/target.ts";
import {
  bytes,
  duration,
  flagOf,
  integer,
  optionalText,
  type SettingsTable,
  toggle,
  type ValuesOf,
} from "./setting-kinds.ts";

const section = "Scheduled backups";

/** Settings of the backups that the cluster takes by itself; see docs/backup.md. */
export const backupSettings = {
  backupTarget: optionalText({
    section,
    help: "Turns scheduled backups on. Each backup gets a folder in this directory or below this S3 address. The nodes should share a directory",
    otherwise: "none",
    allowed: "the path of a directory, or s3://bucket/path",
    check: isTarget,
  }),
  backupInterval: duration({
    section,
    help: "Usual time between the starts of two backups",
    default: "24h",
    min: "1s",
    max: "365d",
  }),
  backupKeep: integer({
    section,
    help: "Retention: minimum number of verified backups to keep",
    default: 7,
    min: 1,
    max: 1000,
  }),
  backupKeyFile: optionalText({
    section,
    help: "File with the key that encrypts the backups. The node reads it at its start",
    otherwise: "none",
    allowed: "the path of a file",
    check: (written) => written.length > 0,
  }),
  backupContinuous: toggle({
    section,
    help: "Also stores every change in the target, so that any second can be restored. Give it to all nodes",
    default: false,
  }),
  backupContinuousDays: integer({
    section,
    help: "Retention of continuous backup: number of days in which any second can be restored",
    default: 7,
    min: 1,
    max: 3650,
  }),
  backupSegmentInterval: duration({
    section,
    help: "Time between two segments of continuous backup. A loss of all nodes usually loses about this much",
    default: "10s",
    min: "100ms",
    max: "1h",
  }),
  backupFeedBytes: bytes({
    section,
    help: "Disk space of all --processes for changes that wait for continuous backup. Beyond it, the backup gets a gap",
    default: "1GiB",
    min: "16KiB",
    max: "1024GiB",
  }),
  backupTimeout: duration({
    section,
    help: "Time limit for writing and verifying one backup",
    default: "6h",
    min: "1s",
    max: "7d",
  }),
} satisfies SettingsTable;

/** Returns the settings of continuous backup as the cluster map has them, or null if it is off. */
export function archiverOf(
  config: ValuesOf<typeof backupSettings> & { readonly nodeId: NodeId },
): ArchiverRecord | null {
  const archiver = {
    id: config.nodeId,
    keepMs: Math.ceil(config.backupContinuousDays * 86_400_000),
    intervalMs: Math.ceil(config.backupSegmentInterval),
    feedBytes: Math.ceil(config.backupFeedBytes),
    isEncrypted: config.backupKeyFile !== null,
  };
  return config.backupContinuous ? archiver : null;
}

/** Returns whether each rule about these settings holds, and the error if not. */
export function backupRules(
  settings: ValuesOf<typeof backupSettings> & {
    readonly data: string;
    readonly given: ReadonlySet<string>;
  },
): readonly (readonly [holds: boolean, otherwise: string])[] {
  const { backupTarget: target, data, given } = settings;
  if (target === null) {
    return Object.keys(backupSettings)
      .filter((name) => name !== "backupTarget")
      .map((name) => [!given.has(name), `--${flagOf(name)} needs --backup-target`]);
  }
  const mistake = mistakeIn(target);
  const unfit = settings.backupContinuous ? unfitForChains(target) : null;
  return [
    [mistake === null, `--backup-target ${mistake}`],
    [unfit === null, `--backup-target ${unfit}`],
    ...["backupContinuousDays", "backupSegmentInterval", "backupFeedBytes"].map(
      (name) =>
        [
          settings.backupContinuous || !given.has(name),
          `--${flagOf(name)} needs --backup-continuous`,
        ] as const,
    ),
    [
      parseTarget(target) !== null || !(resolve(target) + sep).startsWith(resolve(data) + sep),
      "--backup-target is inside the data directory, so the backups would be lost together with the data",
    ],
  ];
}

function isTarget(written: string): boolean {
  try {
    parseTarget(written);
  } catch {
    return false;
  }
  // The ledger of backups stores this text, and `status` prints it.
  return /^\P{Cc}{1,900}$/u.test(written);
}
