import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { isRingChange } from "../../cluster/sharding/reconfiguration.ts";
import { changeLiveMap } from "../../cluster/sharding/map-change.ts";
import type { Revision } from "../../cluster/types.ts";
import type { MapCommand, MetaOutcome } from "../commands/meta-commands.ts";
import { isRestoring } from "../commands/restore-commands.ts";
import { closedText, isAfterPromotion } from "../commands/closure.ts";
import { type MetaTables, upgradeFirst } from "./meta-tables.ts";

/** Stores the next step of a reconfiguration together with its change of the map, or neither. */
export function applyReconfiguration(
  tables: MetaTables,
  map: ClusterMap,
  { job: reconfiguration, change }: Extract<MapCommand, { type: "job" }>,
  floor: Revision,
): MetaOutcome {
  const { reconfigurations, marks } = tables;
  const objection = tables.predates("jobs")
    ? upgradeFirst
    : reconfigurations.objectionTo(reconfiguration);
  if (objection !== null) {
    return objection === "stale" ? tables.outcome("stale") : tables.refusal(objection);
  }
  if (isRingChange(reconfiguration) && isRestoring(marks.mark)) {
    return tables.refusal("a restore has begun: finish or abandon it first");
  }
  // A promotion does not wait for a running reconfiguration. That must still be able to end,
  // because the cluster cannot become a standby before.
  const mayEnd =
    isAfterPromotion(marks.closure) &&
    reconfigurations.all.some(({ id }) => id === reconfiguration.id);
  if (isRingChange(reconfiguration) && tables.isClosed && !mayEnd) {
    return tables.refusal(closedText);
  }
  const next = change === null ? null : changeLiveMap(map, change);
  if (next?.type === "refused") {
    return tables.refusal(next.reason);
  }
  reconfigurations.put(reconfiguration);
  if (next !== null) {
    tables.putMap(next.map, floor);
  }
  tables.listeners.onReconfigurations?.();
  return tables.outcome("changed");
}
