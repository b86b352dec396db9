import { cutOff } from "../../cluster/sharding/reconfiguration.ts";
import type { MetaOutcome } from "../commands/meta-commands.ts";
import { isRestoring, type RestoreMarkCommand } from "../commands/restore-commands.ts";
import { closedText } from "../commands/closure.ts";
import { type MetaTables, upgradeFirst } from "./meta-tables.ts";

/**
 * Stores the next step of a restore. A restore cannot run while a reconfiguration changes the
 * shards, nor while a switchover is closing the cluster.
 */
export function applyRestoreMark(tables: MetaTables, command: RestoreMarkCommand): MetaOutcome {
  const { mark, access, users } = command;
  const { marks, reconfigurations, listeners } = tables;
  const { mark: before, closure } = marks;
  if (tables.predates("restore")) {
    return tables.refusal(upgradeFirst);
  }
  const conflicts = isRestoring(mark) ? reconfigurations.activeRingChanges : [];
  const [first] = conflicts;
  // A mark without a run belongs to a restore that a recovery has found. The reconfigurations had
  // ended before that restore began.
  const isFound = mark.run === "" && !tables.predates("closing_marks");
  if (first !== undefined && !isFound) {
    const reason = `job ${first.id} changes the shards: restore when it has ended, or cancel it`;
    return tables.refusal(reason);
  }
  const isSwitched = closure?.phase === "switched";
  if (tables.isClosed && !isSwitched && mark.run !== "") {
    return tables.refusal(closedText);
  }
  if (!marks.replace(mark, users)) {
    return tables.outcome("stale");
  }
  for (const reconfiguration of conflicts) {
    reconfigurations.put(cutOff(reconfiguration));
    listeners.onReconfigurations?.();
  }
  if (access !== null) {
    tables.access.restore(access, isSwitched);
  }
  if (isSwitched && mark.phase === "done") {
    marks.putClosure({ ...closure, step: closure.step + 1, phase: "open" });
  }
  listeners.onRestore?.(mark, before);
  return tables.outcome("changed");
}
