import { backupCommand } from "./advice.ts";
import { timeText } from "./format.ts";
import { type FindingRule, when } from "./rule.ts";

/** This limit equals that of the alert in deploy/prometheus. */
const manualBackupMsMax = 2 * 86_400_000;
/** Number of intervals of continuous backup, and the time of a replicator, without progress. */
const missedSegmentsMax = 6;
const silenceMsMax = 60_000;
/** Age of a standby's last whole state, which also grows while a change keeps failing. */
const lagMsMax = 10 * 60_000;

/** The findings about backups and standbys. */
export const backupRules = {
  backup_missing: {
    level: "risk",
    meaning: "There is no backup, the schedule is late, or a manual backup is two days old",
    alert: "FlotillaBackupMissing",
    find: (situation) => {
      const { state, backups } = situation;
      const { schedule = null, lastBackup = null, lastVerified = null } = backups ?? {};
      const last = schedule === null ? lastBackup : lastVerified;
      const name = schedule === null || lastBackup === null ? "backup" : "verified backup";
      const ageMsMax = schedule === null ? manualBackupMsMax : 1.5 * schedule.intervalMs;
      const promise = schedule?.waiting ? "" : "The schedule ends this with its next backup. ";
      return when(
        backups !== null && state.standby === undefined && (last?.ageMs ?? Infinity) > ageMsMax,
        [
          `${last ? `The last ${name} is ${timeText(last.ageMs)} old` : `No ${name} yet`}${schedule?.waiting ? `, and scheduled backups wait: ${schedule.waiting}` : ""}.`,
          schedule === null
            ? `Run ${backupCommand}, or give the nodes --backup-target.`
            : `${promise}To have a backup now, run ${backupCommand}.`,
        ],
      );
    },
  },
  backup_failing: {
    level: "risk",
    meaning: "The last scheduled backup has failed, or old backups could not be deleted",
    alert: "FlotillaBackupOverdue",
    find: (situation) => {
      const {
        schedule,
        lastFailure: last,
        lastBackup,
        failuresInRow = 0,
      } = situation.backups ?? {};
      const isOpen = last && (failuresInRow > 0 || last.ageMs < (lastBackup?.ageMs ?? 0));
      return when(Boolean(schedule && isOpen), [
        `The schedule of backups failed on ${last?.nodeId}: ${last?.reason}.`,
        `Repair --backup-target. Until then, run ${backupCommand}.`,
      ]);
    },
  },
  continuous_backup_behind: {
    level: "risk",
    meaning: `Continuous backup has missed ${missedSegmentsMax} segments, or has a gap or damage and no new base`,
    alert: "FlotillaContinuousBackupBehind",
    find: ({ backups, state }) => {
      const { ageMs = 0, intervalMs = 0, waiting } = backups?.continuous ?? {};
      const isDue = state.restoringBackupId === undefined && state.switchover?.phase !== "switched";
      return when(isDue && ageMs > missedSegmentsMax * intervalMs, [
        `No moment of the last ${timeText(ageMs)} can be restored: ${waiting ?? "the target is slow"}.`,
        "If this lasts, repair --backup-target, or what the reason names. `flotilla backups` shows what can be restored.",
      ]);
    },
  },
  writes_closed: {
    level: "outage",
    meaning: "A switchover or a promotion has closed the cluster, which serves only stale reads",
    alert: "FlotillaWritesClosed",
    find: ({ state: { switchover } }) =>
      when(
        switchover !== undefined,
        switchover?.phase === "switched"
          ? [
              `The cluster ${switchover.standby_id} has taken over. This one serves only stale reads.`,
              switchover.after_promotion === true
                ? "Send all clients there. `flotilla export` may find writes here that the other lacks. To keep this cluster instead, stop the other for good, and run `flotilla switchover --overrule`."
                : "Send all clients there. To make this cluster its standby, run `flotilla restore TARGET --follow`.",
            ]
          : [
              "A switchover has closed this cluster for writes, and has not ended.",
              "If it was interrupted, run `flotilla switchover --to STANDBY` again, or go back with `flotilla switchover --to STANDBY --undo`.",
            ],
      ),
  },
  standby_promoted: {
    level: "problem",
    meaning: "A promotion has not closed this cluster, so it and its standby may take writes",
    alert: "FlotillaStandbyPromoted",
    find: ({ backups }) => {
      const id = backups?.continuous?.promotedStandbyId ?? null;
      return when(id !== null, [
        `The standby ${id} was promoted, but its record has not closed this cluster, so both may take writes.`,
        "Stop one of the two clusters. If you keep this one, run `flotilla switchover --overrule`.",
      ]);
    },
  },
  standby: {
    level: "notice",
    meaning: "The cluster is a standby, and serves no keys",
    find: ({ state: { standby } }) =>
      when(standby !== undefined, [
        standby?.applied === 0
          ? `This cluster is a standby of ${standby.target}, and serves no keys. It has no whole state until \`flotilla restore --follow\` has loaded one.`
          : `This cluster is a standby of ${standby?.target}, and serves no keys. It has the state of ${standby?.point_at}, ${timeText(standby?.lag_ms ?? 0)} ago.`,
        "To open it, run `flotilla switchover` on the other cluster. If that is lost, run `flotilla promote`.",
      ]),
  },
  standby_behind: {
    level: "risk",
    meaning: "The last whole state of a standby is more than ten minutes old",
    alert: "FlotillaStandbyBehind",
    find: ({ state: { standby } }) => {
      const { lag_ms: lagMs = 0, applied = 0, applying = 0 } = standby ?? {};
      const isWhole = applied > 0 && applying === applied;
      return when(lagMs > lagMsMax, [
        `This standby is ${timeText(lagMs)} behind${isWhole ? "" : ", and not whole: only its target can complete it"}.`,
        "Read the output of `flotilla restore TARGET --follow`. If it names no failure, run `flotilla status` against the source.",
      ]);
    },
  },
  standby_diverged: {
    level: "problem",
    meaning: "The source of a standby may have lost changes, so the standby keeps its state",
    // The replicator reports nothing more while it waits.
    alert: "FlotillaStandbyStalled",
    find: ({ state: { standby } }) =>
      when(standby?.has_diverged === true, [
        `The source may lack changes that this standby has, so it stays at the state of ${standby?.point_at}.`,
        `To keep them, stop the source and run \`flotilla promote --without-target\`. To give them up, run \`flotilla restore TARGET --follow --discard ${standby?.chain}/${standby?.applied}\`.`,
      ]),
  },
  standby_stalled: {
    level: "problem",
    meaning: "Nothing has kept a standby up to date for a minute",
    alert: "FlotillaStandbyStalled",
    find: ({ state: { standby } }) =>
      when((standby?.follower_silent_ms ?? 0) > silenceMsMax, [
        `Nothing has kept this standby up to date for ${timeText(standby?.follower_silent_ms ?? 0)}.`,
        "Run `flotilla restore TARGET --follow` again. If it runs, its output says what it waits for.",
      ]),
  },
} as const satisfies Readonly<Record<string, FindingRule>>;
