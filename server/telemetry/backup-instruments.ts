import type { Declarations } from "./declarations.ts";

/** Declares the metrics of stored backups. */
export function declareBackupHistory(declare: Declarations) {
  return {
    backupAgeSeconds: declare.gauge(
      "backup_age_seconds",
      "Time since the start of the last scheduled backup, which is verified, and of a newer manual one, which need not be. Absent if there is none.",
      ["kind"],
    ),
    backupBytes: declare.gauge("backup_size_bytes", "Size of these backups.", ["kind"]),
    backupIntervalSeconds: declare.plainGauge(
      "backup_interval_seconds",
      "Interval of scheduled backups on this node. 0 if it takes none.",
    ),
    backupFailures: declare.plainGauge(
      "backup_consecutive_failures",
      "Scheduled backups that have failed since the last verified one.",
    ),
    backupPointAgeSeconds: declare.plainGauge(
      "backup_point_age_seconds",
      "Age of the newest moment that continuous backup has confirmed as restorable. Before the first one, the time since the start of the node. 0 without continuous backup.",
    ),
    backupGaps: declare.plainGauge(
      "backup_gaps",
      "Gaps of continuous backup that this node has found since its start.",
    ),
    standbyLagSeconds: declare.plainGauge(
      "standby_lag_seconds",
      "Age of the state of a standby. 0 in other clusters.",
    ),
  };
}
