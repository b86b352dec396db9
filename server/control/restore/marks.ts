/**
 * The mark is the meta shard's record of the latest whole restore: its backup, its attempt and its
 * phase. Each change names the step that it follows, so of two concurrent changes only one
 * succeeds.
 */
import { hash } from "node:crypto";
import type {
  RestoreMark,
  RestoreMarkCommand,
} from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, ServiceError } from "../../base/api/errors.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { WriteTracker } from "../../base/api/writes.ts";

/** Returns the next mark, or its argument to change nothing. */
export type MarkChange = (mark: RestoreMark | null) => Omit<RestoreMark, "step">;
/** The users that the meta shard stores in the same entry as the mark. */
export type BesideMark = Partial<Pick<RestoreMarkCommand, "access" | "users">>;

/** Number of times that a change is tried while other requests change the mark. */
const triesMax = 20;

/** Returns the Raft term of the last recovery, or 0. Attempts above it have begun since then. */
export function recoveryEra({ meta }: NodeCore): number {
  return meta.recovery?.term ?? 0;
}

/** Returns the mark with all changes that were made before the call. */
export async function readMark({ access, meta }: NodeCore): Promise<RestoreMark | null> {
  if (!(await access.catchUp())) {
    throw meta.loss() ?? new ServiceError("no_leader", "the meta shard does not answer");
  }
  return meta.restore;
}

/** Replaces the mark, and returns the new one. Calls `decide` again after a concurrent change. */
export async function changeMark(
  core: NodeCore,
  decide: MarkChange,
  beside: BesideMark = {},
  writes: WriteTracker = new WriteTracker(),
): Promise<RestoreMark> {
  for (let tries = 0; tries < triesMax; tries++) {
    const before = await readMark(core);
    const next = decide(before);
    if (before !== null && next === before) {
      return before;
    }
    const mark = { ...next, step: (before?.step ?? 0) + 1 };
    const outcome = await writes.trackProposal(
      core.meta.propose({ type: "restore", mark, access: null, ...beside }),
    );
    if (outcome.type === "refused") {
      throw clusterRefuses(outcome.reason);
    }
    if (outcome.type === "changed") {
      return mark;
    }
  }
  throw new ServiceError("overloaded", "other requests keep changing the state of the restore");
}

/** Returns whether all records of the latest restore have arrived. */
export function hasLoaded(mark: RestoreMark | null): boolean {
  return mark?.phase === "opening" || mark?.phase === "done";
}

/** Returns the lineage of a cluster that this attempt has restored. */
export function lineageOf({ run, attempt }: RestoreMark): string {
  return hash("sha256", `${run} ${attempt}`, "hex").slice(0, 10);
}

/** Returns the event for a change of the mark, or null if operators need not know of it. */
export function eventOf(mark: RestoreMark, before: RestoreMark | null): ClusterEvent | null {
  const restore = `the restore of the backup ${mark.backupId}`;
  if (mark.phase === "discarding" || mark.phase === "withdrawing") {
    return null;
  }
  const isSameAttempt = mark.run === before?.run && mark.phase === before.phase;
  if (
    mark.attempt !== before?.attempt &&
    !isSameAttempt &&
    mark.run !== "" &&
    mark.standby === undefined
  ) {
    return { kind: "restore_started", detail: `${restore} has begun; clients are refused` };
  }
  if (mark.phase === "done") {
    const how =
      mark.run === ""
        ? "was ended by a recovery, without its users and roles"
        : `is complete, with ${mark.keys} keys`;
    return { kind: "restore_ended", detail: `${restore} ${how}` };
  }
  return mark.phase === "withdrawn"
    ? { kind: "restore_ended", detail: `${restore} was given up, and has left no key` }
    : null;
}
