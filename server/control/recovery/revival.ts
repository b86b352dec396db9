import { featureLevels } from "../../../cluster/feature-level.ts";
import { arcsOf } from "../../../cluster/sharding/arcs.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { attemptedMove, type Job } from "../../../cluster/sharding/jobs.ts";
import { lastMoveOf } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import { refillOf } from "../../../storage/arcs/holdings.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { encodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import type { Recovery } from "../../../storage/commands/recovery.ts";

/** The state of the meta shard on a survivor. */
interface Meta {
  readonly map: ClusterMap | null;
  readonly jobs: readonly Job[];
}

/** Returns the commands of the forced write, which a revived shard applies before any other. */
export function revivalCommands(shard: ShardId, recovery: Recovery, meta: Meta): Uint8Array[] {
  if (shard === metaShard) {
    return [encodeMetaCommand({ type: "ban", recovery, ifEpoch: null })];
  }
  const level = Math.max(featureLevels.recovery, meta.map?.featureLevel ?? 0);
  const envelope = { level, request: null, idempotency: null };
  const commands: Command[] = [{ type: "revive" }, ...arcCommands(shard, meta)];
  return commands.map((command) => encodeCommandEnvelope({ ...envelope, command }));
}

/**
 * The end of the survivor's log is not applied yet, so its stage in a move is unknown. Each of
 * these commands changes nothing in a shard that does not need it.
 */
function arcCommands(shard: ShardId, { map, jobs }: Meta): Command[] {
  const { shards = [], routing = [] } = map ?? {};
  const lastMove = lastMoveOf({ shards }, shard);
  const move = attemptedMove(jobs);
  const commands: Command[] = [];
  // A shard that has missed its first move knows no arcs, and would answer for keys that it lacks.
  if (lastMove > 0) {
    commands.push({ type: "arcs_open", move: refillOf(lastMove, shard, []), owned: [], routing });
  } else if (move?.to === shard) {
    commands.push({ type: "arcs_open", move, owned: arcsOf(shards, shard), routing });
  }
  // The taker may have changes that the donor has lost, and whose numbers it will use again.
  if (move?.from === shard) {
    commands.push({ type: "arcs_cancel", id: move.id });
  }
  return commands;
}
