import type { Caller } from "../caller.ts";
import { sleep } from "../time.ts";
import {
  jobPath,
  listOf,
  nodePath,
  parseDocument,
  pathWith,
  paths,
  shardPath,
  text,
  type Document,
} from "../wire.ts";
import { Exit, exitCodes } from "./failure.ts";
import type { Input } from "./input.ts";
import { formatOf, note, print, printJson, printTable, report } from "./output.ts";
import { startProgress } from "./progress.ts";
import type { Connection } from "./settings.ts";

const pollMs = 500;

/** A change of the cluster that runs in the background, such as draining a node. */
interface Job {
  readonly id: string;
  readonly kind: string;
  readonly node: string;
  readonly state: string;
  readonly waiting: string;
  readonly moves: number;
  readonly ended: number;
  readonly document: Document;
}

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
  const answer = await send(caller, "POST", nodePath(node, "/undrain"));
  report(input, answer, `${node} can have replicas again`);
}

/** Says whether nodes can be stopped together without an outage. */
export async function canStop(input: Input, { caller }: Connection): Promise<void> {
  const query = input.rest.map((id) => `id=${encodeURIComponent(id)}`).join("&");
  const answer = await send(caller, "GET", `${nodePath("can-stop")}?${query}`);
  const objections = listOf(answer["objections"]);
  process.exitCode = objections.length === 0 ? 0 : 1;
  if (formatOf(input) === "json") {
    printJson(answer);
    return;
  }
  print(objections.length === 0 ? "yes" : "no");
  for (const { shard, detail } of objections) {
    note(`shard ${text(shard)}: ${text(detail)}`);
  }
  const alone = answer["can_stop_alone"];
  if (objections.length > 0 && Array.isArray(alone) && alone.length > 0) {
    note(`each of these nodes can be stopped alone: ${alone.map(text).join(", ")}`);
  }
}

/** Makes a node the leader of a shard. */
export async function transfer(input: Input, { caller }: Connection): Promise<void> {
  const [shard = "", node = ""] = input.args;
  const answer = await send(caller, "POST", pathWith(shardPath(shard, "/transfer"), { to: node }));
  report(input, answer, `${node} will lead shard ${shard}`);
}

/** Lists jobs, or follows one until it ends. */
export async function jobs(input: Input, { caller }: Connection): Promise<void> {
  const [id] = input.args;
  if (id !== undefined) {
    await follow(input, caller, jobOf(await send(caller, "GET", jobPath(id))));
    return;
  }
  const all = listOf((await send(caller, "GET", paths.jobs))["jobs"]);
  if (formatOf(input) === "json") {
    printJson(all);
    return;
  }
  await printTable(
    ["job", "kind", "node", "state", "moves", "waits for"],
    all
      .map(jobOf)
      .map((job) => [
        job.id,
        job.kind,
        job.node,
        job.state,
        `${job.ended} of ${job.moves}`,
        job.waiting,
      ]),
  );
}

/** Cancels a job. Moves that have begun are completed. */
export async function cancel(input: Input, { caller }: Connection): Promise<void> {
  const id = input.argument(0);
  await follow(input, caller, jobOf(await send(caller, "DELETE", jobPath(id))));
}

async function change(
  input: Input,
  caller: Caller,
  method: "POST" | "DELETE",
  path: string,
): Promise<void> {
  const isDryRun = input.has("dryRun");
  const job = jobOf(await send(caller, method, pathWith(path, { dry_run: isDryRun })));
  if (!isDryRun) {
    if ((await follow(input, caller, job)).state !== "done") {
      throw new Exit(exitCodes.error);
    }
  } else if (formatOf(input) === "json") {
    printJson(job.document);
  } else {
    const moves = listOf(job.document["moves"]);
    print(`${moves.length} ${moves.length === 1 ? "replica" : "replicas"} would move:`);
    moves.forEach(({ shard, from, to }) =>
      print(`shard ${text(shard)}: ${text(from)} -> ${text(to)}`),
    );
    if (job.waiting !== "") {
      print(`The job would wait: ${job.waiting}`);
    }
  }
}

/** Shows the progress of a job until it ends. The job goes on if this command is interrupted. */
async function follow(input: Input, caller: Caller, first: Job): Promise<Job> {
  let job = first;
  let shown = "";
  const progress = startProgress(`Job ${job.id}`, job.moves);
  while (job.state === "running" || job.state === "cancelling") {
    if (job.waiting !== shown && job.waiting !== "") {
      progress.end();
      note(`job ${job.id} waits: ${job.waiting}`);
    }
    shown = job.waiting;
    await sleep(pollMs, caller.closing);
    const next = jobOf(await send(caller, "GET", jobPath(job.id)));
    progress.advance(next.ended - job.ended);
    job = next;
  }
  progress.end();
  report(input, job.document, `job ${job.id} is ${job.state}`);
  return job;
}

async function send(caller: Caller, method: "GET" | "POST" | "DELETE", path: string) {
  const { body } = await caller.call({ method, path, kind: "repeatable" });
  return parseDocument(body);
}

function jobOf(document: Document): Job {
  const moves = listOf(document["moves"]);
  const waiting = [document["waiting"], ...moves.map((move) => move["waiting"])].map(text);
  return {
    id: text(document["job_id"]),
    kind: text(document["kind"]),
    node: text(document["node_id"]),
    state: text(document["state"]),
    waiting: waiting.find((reason) => reason !== "") ?? "",
    moves: moves.length,
    ended: moves.filter(({ state }) => state === "done" || state === "dropped").length,
    document,
  };
}
