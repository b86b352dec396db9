import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { Ownership } from "../arcs/ownership.ts";
import type { ClockTime } from "../commands/time-commands.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { stateTable } from "../state/state-tables.ts";
import type { PreparedPart } from "../transactions/rows.ts";
import type { IsOverdue } from "./deadlines/horizon.ts";
import type { ShardTables } from "./shard-tables.ts";

/** The state of a data shard at one applied index, for a backup. The caller must close `state`. */
export interface FrozenShard {
  readonly state: FrozenState;
  readonly ownership: Ownership;
  readonly prepared: readonly PreparedPart[];
  /** The reading of the expiry clock. */
  readonly time: ClockTime;
  readonly isOverdue: IsOverdue;
  readonly level: FeatureLevel;
}

/** The tables that a backup scans. */
const scanned: readonly number[] = [
  stateTable.keys,
  stateTable.deadlines,
  stateTable.answers,
  stateTable.groups,
  stateTable.chunks,
  stateTable.delays,
];

/** Freezes the rows of a shard whose tables are flushed. Reads nothing from the disk. */
export function freezeShard({
  store,
  arcs,
  ledger,
  clock,
  horizon,
  features,
}: ShardTables): FrozenShard {
  const { lifeMs, delayMs } = clock.reading();
  return {
    state: store.freeze(scanned),
    ownership: arcs.ownership,
    prepared: [...ledger.parts.values()],
    time: { lifeMs: Math.floor(lifeMs), delayMs: Math.floor(delayMs) },
    isOverdue: horizon.view(),
    level: features.level,
  };
}
