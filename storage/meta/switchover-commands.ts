import type { MetaOutcome } from "../commands/meta-commands.ts";
import { isRestoring } from "../commands/restore-commands.ts";
import { type Closure, closureWith, type GateState } from "../commands/closure.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";
import { type MetaTables, upgradeFirst } from "./meta-tables.ts";

/** Stores the next step of a switchover, in which this cluster closes for writes or opens. */
export function applyClosure(tables: MetaTables, closure: Closure): MetaOutcome {
  if (closure.step !== (tables.marks.closure?.step ?? 0) + 1) {
    return tables.outcome("stale");
  }
  const reason = reasonAgainst(tables, closure);
  if (reason !== null) {
    return tables.refusal(reason);
  }
  tables.marks.putClosure(closure);
  return tables.outcome("changed");
}

/**
 * Records a closing that a data shard remembers, but that the meta shard has lost in a recovery.
 * It is never refused, because the cluster that has taken over may already accept writes.
 */
export function applyFoundGate(tables: MetaTables, gate: GateState): MetaOutcome {
  const closure = closureWith(tables.marks.closure, gate);
  if (closure === null) {
    return tables.outcome("stale");
  }
  tables.marks.putClosure(closure);
  return tables.outcome("changed");
}

function reasonAgainst(tables: MetaTables, { phase }: Closure): string | null {
  if (tables.map === null || tables.predates("switchover")) {
    return upgradeFirst;
  }
  if (isRestoring(tables.marks.mark)) {
    return "this cluster is a standby, or its restore is not complete";
  }
  const [running] = tables.reconfigurations.activeRingChanges;
  const creating = namespacesOf(tables.map).find(({ namespace }) => !namespace.isOpen);
  if (phase === "closing" && running !== undefined) {
    return `job ${running.id} changes the shards: switch when it has ended, or cancel it`;
  }
  return phase === "closing" && creating !== undefined
    ? `the namespace ${creating.namespace.name} is being created: switch when it is open`
    : null;
}
