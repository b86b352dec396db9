import { hasFeature } from "../../../cluster/feature-level.ts";
import { revisionOfClock } from "../../../cluster/jumps.ts";
import { Revision, type ShardId } from "../../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { NodeCore } from "../../routing/node-core.ts";

/**
 * Raises all revisions above the time of this start, because old copies would use those of their
 * lost writes again. A shard that another node has raised since then is left alone.
 */
export function raiseRevisions({ env, meta, replicas, signals }: NodeCore): void {
  const { multiRaft } = replicas;
  const startMs = env.wallClock();
  /** Shards for which a command is on its way, or has been applied. */
  const asked = new Set<ShardId>();
  const commandFor = (shard: ShardId, revision: Revision): Command | null => {
    const namespace = replicas.namespace(shard);
    if (namespace !== null) {
      return namespace.ownRevision < revision ? { type: "revive" } : null;
    }
    // The floor alone would be forgotten if nobody wrote before the next start.
    const isBelow = (replicas.machine(shard)?.revision ?? revision) < revision;
    return isBelow ? { type: "revision_close", revision } : null;
  };
  const raise = (): void => {
    const level = meta.map?.featureLevel ?? 0;
    if (!hasFeature(level, "clock_jumps") || isRestoring(meta.restore)) {
      return;
    }
    const revision = Revision(revisionOfClock(startMs));
    multiRaft.raiseFloor(revision);
    for (const { shard, raft } of multiRaft.replicas()) {
      const command = raft.isLeader && !asked.has(shard) ? commandFor(shard, revision) : null;
      if (command !== null) {
        const bytes = encodeCommandEnvelope({ level, request: null, idempotency: null, command });
        const refusal = multiRaft.propose(shard, bytes, ({ type }) => {
          if (type !== "applied") {
            asked.delete(shard);
          }
        });
        if (refusal === null) {
          asked.add(shard);
        }
      }
    }
  };
  signals.on("map", raise).on("tick", raise);
}
