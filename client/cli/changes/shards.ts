import { reconfigurationLimits } from "../../../cluster/sharding/reconfiguration.ts";
import { startChange, type ClusterChange } from "../../calls/admin/cluster-admin.ts";
import { askCluster } from "../../calls/admin/cluster-view.ts";
import type { Caller } from "../../connection/caller.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { formatOf, note, print, printJson } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { runReconfigurations } from "./follow.ts";
import { changeText, reconfigurationOf } from "./reconfiguration-text.ts";

/** Adds shards, which take their keys from the others. */
export async function add(input: Input, { caller }: Connection): Promise<void> {
  await run(input, caller, [{ add: numberOf(input.argument(0), "the number of shards", 1) }]);
}

/** Removes shards, each by its own reconfiguration. Starts none if one cannot be removed. */
export async function remove(input: Input, { caller }: Connection): Promise<void> {
  const ids = [...new Set(input.rest.map((id) => numberOf(id, "the id of a shard", 0)))];
  if (ids.length > reconfigurationLimits.ring) {
    throw new UsageError(`remove at most ${reconfigurationLimits.ring} shards at a time`);
  }
  const changes = ids.map((id) => ({ remove: id }));
  if (ids.length > 1) {
    for (const change of changes) {
      await startChange(caller, change, { dryRun: true });
    }
    const shards = (await askCluster(caller)).shards.filter((it) => it.namespace === undefined);
    if (shards.every(({ shard }) => shard === 0 || ids.includes(shard))) {
      throw new Exit(exitCodes.error, "these are all shards, and a cluster needs one");
    }
    if (input.has("dryRun")) {
      note(
        "Each plan shows one removal alone. The jobs will plan again, without the shards that leave.",
      );
    }
  }
  await run(input, caller, changes);
}

/** Prints the replication factor. */
export async function showFactor(input: Input, { client }: Connection): Promise<void> {
  const factor = await client.cluster.replicationFactor();
  if (formatOf(input) === "json") {
    printJson({ replication_factor: factor });
  } else {
    print(String(factor));
  }
}

/** Changes the number of replicas of every shard. */
export async function setFactor(input: Input, { caller }: Connection): Promise<void> {
  const factor = numberOf(input.argument(0), "the replication factor", 1);
  if (factor < 3) {
    note("With fewer than 3 replicas, the failure of one node stops its shards.");
  }
  await run(input, caller, [{ factor }]);
}

function run(input: Input, caller: Caller, changes: readonly ClusterChange[]): Promise<void> {
  const dryRun = input.has("dryRun");
  const starts = changes.map((change) => async () => {
    const reconfiguration = reconfigurationOf(await startChange(caller, change, { dryRun }));
    if (!dryRun && formatOf(input) !== "json") {
      note(`job ${reconfiguration.id}: ${changeText(reconfiguration)}`);
    }
    return reconfiguration;
  });
  return runReconfigurations(input, caller, starts);
}

function numberOf(word: string, what: string, min: number): number {
  if (!/^\d{1,9}$/.test(word) || Number(word) < min) {
    throw new UsageError(`${what} must be a whole number of at least ${min}, not ${word}`);
  }
  return Number(word);
}
