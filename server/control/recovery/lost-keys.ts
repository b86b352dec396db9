import { arcsOf, hashCount } from "../../../cluster/sharding/arcs.ts";
import { attemptedMove } from "../../../cluster/sharding/reconfiguration.ts";
import { isDataShard, lastMoveOf, withArcsMoved } from "../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { type LostArcs, lostArcs } from "../../../storage/arcs/holdings.ts";
import { firstCursor, type ArcHolding } from "../../../storage/commands/arc-commands.ts";
import type { LostKeys, LostShard } from "../../base/api/recovery.ts";
import { queryReplica } from "../../routing/replica-reads.ts";
import { type NodeStates, type IntactReplica, intactReplicas } from "./plan.ts";
import type { NodeCore } from "../../routing/node-core.ts";

const query = { type: "holding", arcs: [], from: firstCursor } as const;

/** Returns the keys that a recovery loses because shards or the map have missed arc moves. */
export async function findLostKeys(
  census: NodeStates,
  lost: readonly LostShard[],
  core: NodeCore,
): Promise<readonly LostKeys[]> {
  const holdings = new Map<ShardId, ArcHolding | null>();
  await Promise.all(
    census.map.shards.filter(isDataShard).map(async ({ id }) => {
      const best = intactReplicas(census, id).find(({ lastIndex }) => lastIndex > 0);
      const isLost = lost.some(({ shard }) => shard === id);
      const holding = best === undefined ? null : await holdingOf(best, isLost, core);
      if (holding !== undefined) {
        holdings.set(id, holding);
      }
    }),
  );
  // The alignment publishes the move of a reconfiguration if its donor has released it.
  const move = attemptedMove(core.meta.reconfigurations);
  const isReleased = move !== null && holdings.get(move.from)?.status.last?.move.id === move.id;
  const moved = isReleased ? withArcsMoved(census.map, move) : {};
  const map = { ...census.map, ...(typeof moved === "string" ? {} : moved) };
  const found = lostArcs(map, holdings, core.meta.recovery !== null).map((arcs) => {
    const share = hashCount(arcs.arcs) / hashCount(arcsOf(map.shards, arcs.shard));
    return { ...arcs, share, mayLose: lossText(arcs, Math.ceil(100 * share)) };
  });
  const unknown = lost
    .filter(({ shard }) => !holdings.has(shard) && lastMoveOf(map, shard) > 0)
    .map(({ shard }): LostKeys => {
      const mayLose = `perhaps the keys that have moved to shard ${shard}: its survivor is closed by a restore, or has not answered`;
      return { shard, kind: "keys", arcs: arcsOf(map.shards, shard), share: 1, mayLose };
    });
  return [...found, ...unknown].filter(({ arcs }) => arcs.length > 0);
}

/** Resolves to undefined if the replica does not tell, or would refuse the forced write. */
async function holdingOf(
  { node, shard, lastIndex }: IntactReplica,
  isLost: boolean,
  core: NodeCore,
): Promise<ArcHolding | undefined> {
  const progress = await queryReplica(core, node, shard, { type: "restore_progress" });
  const isOpen = progress?.type === "restore_progress" && progress.stage === "open";
  const holding = isOpen ? await queryReplica(core, node, shard, query) : null;
  if (holding?.type !== "holding") {
    return undefined;
  }
  // The forced write commits the rest of the log, in which the purge may have begun.
  const { status } = holding;
  const mayPurge =
    isLost && status.transfer?.stage === "released" && lastIndex > holding.appliedIndex;
  return mayPurge ? { ...holding, status: { ...status, transfer: null } } : holding;
}

function lossText({ shard, kind }: LostArcs, percent: number): string {
  return kind === "keys"
    ? `up to ${percent} % of the keys of shard ${shard}, however old: they have moved, and no replica that the recovery keeps has them`
    : `the writes to ${percent} % of the keys of shard ${shard} from the time of their move on: survivors have missed the end of that move`;
}
