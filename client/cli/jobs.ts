import { canStopSchema } from "../../cluster/documents/operations.ts";
import { resultOf } from "../../cluster/documents/schema.ts";
import { type Caller, callJson } from "../caller.ts";
import { askCluster } from "../calls/cluster-view.ts";
import { jobPath, listOf, nodePath, pathWith, paths, shardPath } from "../wire.ts";
import { follow, runJobs } from "./changes/follow.ts";
import { changeText, jobOf, movesText } from "./changes/job-text.ts";
import { Exit, exitCodes } from "./failure.ts";
import { type Input, UsageError } from "./input.ts";
import { formatOf, note, print, printJson, printTable, report } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Moves all replicas away from a node. */
export async function drain(input: Input, { caller }: Connection): Promise<void> {
  await change(input, caller, "POST", nodePath(input.argument(0), "/drain"));
}

/** Removes a node from the cluster, after all of its replicas have moved. */
export async function remove(input: Input, { caller }: Connection): Promise<void> {
  await change(input, caller, "DELETE", nodePath(input.argument(0)));
}

/** Allows the cluster to place replicas on a drained node again. */
export async function undrain(input: Input, { caller }: Connection): Promise<void> {
  const node = input.argument(0);
  const answer = await callJson(caller, "POST", nodePath(node, "/undrain"));
  report(input, answer, `${node} can have replicas again`);
}

/** Says whether nodes can be stopped together without an outage. */
export async function canStop(input: Input, { caller }: Connection): Promise<void> {
  const query = { id: input.rest, machine: input.text("machine") };
  if (query.id.length === 0 && query.machine === undefined) {
    throw new UsageError("name a node, or a machine with --machine");
  }
  const answer = await callJson(caller, "GET", pathWith(nodePath("can-stop"), query));
  const { objections, canStopAlone: alone } = resultOf(canStopSchema, answer);
  process.exitCode = objections.length === 0 ? 0 : 1;
  if (formatOf(input) === "json") {
    printJson(answer);
    return;
  }
  print(objections.length === 0 ? "yes" : "no");
  for (const { shard, detail } of objections) {
    note(`shard ${shard}: ${detail}`);
  }
  if (objections.length > 0 && alone.length > 0) {
    note(`each of these nodes can be stopped alone: ${alone.join(", ")}`);
  }
}

/** Makes a node the leader of a shard. */
export async function transfer(input: Input, { caller }: Connection): Promise<void> {
  const [word = "", node = ""] = input.args;
  const shard = /^\d+$/.test(word) ? word : await shardOfNamespace(caller, word);
  const answer = await callJson(
    caller,
    "POST",
    pathWith(shardPath(shard, "/transfer"), { to: node }),
  );
  report(input, answer, `${node} will lead shard ${shard}`);
}

async function shardOfNamespace(caller: Caller, name: string): Promise<string> {
  const shard = (await askCluster(caller)).shards.find(({ namespace }) => namespace === name);
  if (shard === undefined) {
    throw new Exit(
      exitCodes.error,
      `${name} is neither the number of a shard nor the name of a namespace: \`flotilla shards\` lists both`,
    );
  }
  return String(shard.shard);
}

/** Lists jobs, or follows one until it ends. */
export async function jobs(input: Input, { caller }: Connection): Promise<void> {
  const [id] = input.args;
  if (id !== undefined) {
    await follow(input, caller, jobOf(await callJson(caller, "GET", jobPath(id))));
    return;
  }
  const all = listOf((await callJson(caller, "GET", paths.jobs))["jobs"]);
  if (formatOf(input) === "json") {
    printJson(all);
    return;
  }
  const listed = all.map(jobOf);
  // Scripts count columns, so this one comes last.
  const hasChanges = listed.some((job) => changeText(job) !== "");
  await printTable(
    ["job", "kind", "node", "state", "moves", "waits for", ...(hasChanges ? ["change"] : [])],
    listed.map((job) => [
      String(job.id),
      job.kind,
      job.nodeId ?? "",
      job.state,
      movesText(job),
      job.waiting ?? "",
      ...(hasChanges ? [changeText(job)] : []),
    ]),
  );
}

/** Cancels a job. Finished moves stay. */
export async function cancel(input: Input, { caller }: Connection): Promise<void> {
  const id = input.argument(0);
  await follow(input, caller, jobOf(await callJson(caller, "DELETE", jobPath(id))));
}

async function change(
  input: Input,
  caller: Caller,
  method: "POST" | "DELETE",
  path: string,
): Promise<void> {
  const target = pathWith(path, { dry_run: input.has("dryRun") });
  await runJobs(input, caller, [async () => jobOf(await callJson(caller, method, target))]);
}
