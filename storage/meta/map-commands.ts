import { banLost } from "../../cluster/sharding/ban.ts";
import type { ClusterMap, MapChange } from "../../cluster/sharding/cluster-map.ts";
import { changeLiveMap } from "../../cluster/sharding/map-change.ts";
import { metaShard, recoveryJump, type Revision } from "../../cluster/types.ts";
import type { MapCommand, MetaOutcome } from "../commands/meta-commands.ts";
import { awaitingMark } from "../commands/restore-commands.ts";
import type { BanCommand, Recovery } from "../commands/recovery.ts";
import { closedText } from "../commands/closure.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";
import type { MetaTables } from "./meta-tables.ts";
import { applyReconfiguration } from "./reconfiguration-commands.ts";

/** Founds the cluster, or changes its map if that has the epoch which the command expects. */
export function applyMapCommand(
  tables: MetaTables,
  command: MapCommand | BanCommand,
  floor: Revision,
): MetaOutcome {
  if (command.type === "found") {
    return found(tables, command.map, floor);
  }
  const { map } = tables;
  if (map === null) {
    return tables.refusal("the cluster is not founded yet");
  }
  if (command.ifEpoch !== null && command.ifEpoch !== map.epoch) {
    return tables.outcome("stale");
  }
  if (command.type === "job") {
    return applyReconfiguration(tables, map, command, floor);
  }
  if (command.type === "change" && tables.isClosed && isOfNamespace(command.change, map)) {
    return tables.refusal(closedText);
  }
  const next =
    command.type === "ban" ? banLost(map, command.recovery) : changeLiveMap(map, command.change);
  if (next.type === "refused") {
    return tables.refusal(next.reason);
  }
  if (command.type === "ban") {
    recordRecovery(tables, command.recovery);
  }
  tables.putMap(next.map, floor);
  return tables.outcome("changed");
}

function found(
  tables: MetaTables,
  { awaitsRestore, ...map }: ClusterMap,
  floor: Revision,
): MetaOutcome {
  if (tables.map !== null) {
    return tables.refusal("the cluster is founded already");
  }
  if (map.epoch !== 1) {
    return tables.refusal("a founding map has epoch 1");
  }
  if (awaitsRestore) {
    tables.marks.replace(awaitingMark);
  }
  tables.putMap(map, floor);
  return tables.outcome("changed");
}

function recordRecovery(tables: MetaTables, recovery: Recovery): void {
  tables.putRecovery(recovery);
  if (recovery.shards.some(({ shard }) => shard === metaShard)) {
    // Nodes trust each other's checks of a client if their users have the same epoch.
    tables.access.raiseEpoch(recoveryJump);
  }
}

function isOfNamespace(change: MapChange, map: ClusterMap): boolean {
  return change.type === "removeShard"
    ? namespacesOf(map).some(({ id }) => id === change.id)
    : change.type === "addNamespace" || change.type === "setNamespace";
}
