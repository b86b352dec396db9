import { union } from "../../../cluster/sharding/arcs.ts";
import { hasEnded } from "../../calls/admin/cluster-jobs.ts";
import { askCluster } from "../../calls/admin/cluster-view.ts";
import type { RecoveryPlan } from "../../calls/admin/recovery.ts";
import { arcsOption, hashesOf } from "../restore/lost-keys.ts";
import type { Connection } from "../connect/settings.ts";

const restore = "  flotilla restore BACKUP";

/** Returns the lines that say how to bring back the keys whose move a survivor has missed. */
export function refillOfMoved({ lostKeys }: Pick<RecoveryPlan, "lostKeys">): readonly string[] {
  const arcs = union(
    lostKeys.flatMap((it) => it.arcs ?? []),
    [],
  );
  const sentence = "Keep this command. After the recovery, it brings back those that are missing:";
  return arcs.length === 0 ? [] : [sentence, `${restore} ${arcsOption(arcs)}`];
}

/** Resolves to the lines that say how to fill shards which are empty or half loaded. */
export async function refillOfShards(
  connection: Connection,
  shards: readonly number[],
): Promise<readonly string[]> {
  if (shards.length === 0) {
    return [];
  }
  // The recovery is done, so its result must not fail for the sake of this advice.
  const options = await optionsFor(connection, shards).catch(() => [`--shards ${shards.join()}`]);
  const sentence = "Bring the missing keys back, with the last backup before the loss as BACKUP:";
  return [sentence, ...options.map((option) => `${restore} ${option}`)];
}

async function optionsFor({ caller, client }: Connection, lost: readonly number[]) {
  const all = (await askCluster(caller)).shards.filter(({ shard }) => lost.includes(shard));
  const options = all.flatMap(({ namespace }) => (namespace ? `--namespace ${namespace}` : []));
  const shards = all.flatMap(({ shard, namespace }) => (namespace || shard === 0 ? [] : shard));
  if (shards.length === 0) {
    return options;
  }
  // Such a reconfiguration may give the lost keys to other shards before the operator restores
  // them.
  const reconfigurations = await client.cluster.jobs();
  const isMoving = reconfigurations.some((it) => !hasEnded(it) && it.arcMoves.length > 0);
  const native = isMoving
    ? arcsOption(await hashesOf(caller, { shards, arcs: [] }))
    : `--shards ${shards.join()}`;
  return [native, ...options];
}
