import { hotKeysSchema } from "../../../cluster/documents/cluster.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import {
  isDrained,
  type ClusterState,
  type ReportedNode,
} from "../../../cluster/health/evidence.ts";
import { FlotillaError } from "../../base/errors.ts";
import { now, sleep } from "../../base/time.ts";
import type { BackupStatus } from "../../calls/admin/backups.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import { keyOf, locatePath, paths, text } from "../../connection/http/wire.ts";
import { printBackups, readBackups } from "../backup/history.ts";
import { describeFailure, Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import {
  bold,
  formatOf,
  mark,
  note,
  print,
  printJson,
  printList,
  printTable,
  sizeText,
  timeText,
} from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { examinationText, examine, sentencesOf, type Examination } from "./examine.ts";
import { readCluster } from "./read-cluster.ts";

/** Time for which `--wait` waits without `--timeout`. */
const waitMs = 10 * 60_000;
const exitCodeOf = { good: exitCodes.ok, warning: exitCodes.error, bad: exitCodes.unavailable };

/** Shows the findings about the cluster, and its nodes. With `--wait`, first waits for health. */
export async function status(input: Input, { caller }: Connection): Promise<void> {
  const goal = input.text("wait");
  if (goal !== undefined && goal !== "healthy") {
    throw new UsageError(`--wait must be healthy, not ${goal}`);
  }
  const timeoutMs = input.duration("timeout") ?? waitMs;
  const found = goal === undefined ? await examine(caller) : await untilHealthy(caller, timeoutMs);
  await show(input, found, await readBackups(caller, goal === undefined ? {} : shortTimeout));
  process.exitCode = exitCodeOf[found.health];
  if (goal !== undefined && !found.isHealthy) {
    const code = Math.max(exitCodes.error, exitCodeOf[found.health]);
    throw new Exit(code, `the cluster is not healthy after ${timeText(timeoutMs)}`);
  }
}

/** Interval between two checks. It exceeds the time for which a node repeats a verdict. */
const pauseMs = 500;
/** The options of each request, for which `--timeout` would be far too long. */
const shortTimeout = { timeout: 3000 };

/**
 * Resolves when two checks in a row have found the cluster healthy, because a node may learn of a
 * change a moment later than the script that made it. After `timeoutMs`, the last check decides.
 * Nodes that do not answer yet are no error before that.
 */
async function untilHealthy(caller: Caller, timeoutMs: number): Promise<Examination> {
  const deadlineMs = now() + timeoutMs;
  let before = null as string | null;
  for (;;) {
    const found = await examine(caller, shortTimeout).catch((error: unknown) => {
      if (error instanceof FlotillaError && describeFailure(error).code === exitCodes.unavailable) {
        return error;
      }
      throw error;
    });
    const isOver = now() >= deadlineMs;
    if (found instanceof FlotillaError && isOver) {
      throw found;
    }
    const obstacles = found instanceof FlotillaError ? found.code : obstaclesOf(found);
    if (!(found instanceof FlotillaError) && (isOver || (found.isHealthy && before === ""))) {
      return found;
    }
    if (obstacles !== "" && obstacles !== before) {
      note(`Waiting: ${obstacles}`);
    }
    before = obstacles;
    await sleep(Math.min(pauseMs, deadlineMs - now()), caller.closing);
  }
}

/** Returns the codes of the findings that a wait for health waits for, or "". */
export function obstaclesOf({ findings }: Pick<Examination, "findings">): string {
  const codes = findings
    .filter(({ code, severity }) => severity !== "risk" && code !== "standby")
    .map(({ code }) => code);
  return [...new Set(codes)].join(", ");
}

async function show(input: Input, found: Examination, backups: BackupStatus | null): Promise<void> {
  const { state, health, isHealthy, findings } = found;
  if (formatOf(input) === "json") {
    const verdict = sentencesOf(found);
    printJson({ health, isHealthy, verdict, findings, ...plain(state), backups });
    return;
  }
  if (state.nodes.length === 0) {
    print(examinationText(found));
    return;
  }
  print(`${bold("Cluster")} ${state.clusterId}`);
  print(examinationText(found));
  printBackups(backups);
  if (state.leaderZones !== undefined) {
    print(`Leader zones: ${state.leaderZones.join(", ")}`);
  }
  print("");
  const hasMachines = state.nodes.some(({ machine }) => machine !== undefined);
  const usual = [
    "node",
    "state",
    "address",
    "leads",
    "replicas",
    "behind",
    "memory",
    "disk free",
    "up for",
    "majority in",
  ];
  const hasZones = new Set(state.nodes.map(({ zone }) => zone)).size > 1;
  await printTable(
    [...usual, ...(hasMachines ? ["machine"] : []), ...(hasZones ? ["zone"] : [])],
    state.nodes.map((node) => {
      const { id, machine = id, zone = "" } = node;
      const row = [id, ...nodeRow(node, state), ...(hasMachines ? [machine] : [])];
      return hasZones ? [...row, zone] : row;
    }),
  );
}

function nodeRow(node: ReportedNode, cluster: ClusterState): string[] {
  const { id, address, isUp, isCutOff, state, load } = node;
  const { shards } = cluster;
  const drained = isDrained(node, cluster);
  const drain = state === "draining" ? [drained ? "drained" : state] : [];
  const held = shards.filter(({ voters, learners }) => [...voters, ...learners].includes(id));
  const behind = Math.max(0, ...shards.map(({ lag }) => lag.get(id) ?? 0));
  const lacksData = shards.some(
    ({ leader, emptyVoters }) => leader === null && emptyVoters.includes(id),
  );
  const fault = node.isOldCopy ? "old copy" : lacksData ? "no data" : null;
  const presence = isUp
    ? mark(drain[0] ?? "up", "good")
    : mark([isCutOff ? "cut off" : "down", ...drain].join(", "), drained ? "warning" : "bad");
  return [
    `${fault === null ? presence : mark(fault, "bad")}${node.role === "reader" ? " (reader)" : ""}`,
    address,
    String(shards.filter(({ leader }) => leader === id).length),
    String(drained ? 0 : held.length),
    isUp ? String(behind) : "",
    load === null ? "" : sizeText(load.memoryBytes),
    load?.freeBytes ? sizeText(load.freeBytes) : "",
    load === null ? "" : timeText(load.uptimeMs),
    load?.majorityMs === undefined ? "" : `${Math.ceil(load.majorityMs)} ms`,
  ];
}

/** Lists all shards with their replicas. */
export async function shards(input: Input, { caller }: Connection): Promise<void> {
  const { state } = await readCluster(caller);
  if (state.nodes.length === 0) {
    const message = "the node does not know its cluster yet: `flotilla status` says why";
    throw new Exit(exitCodes.unavailable, message);
  }
  const hasNames = state.shards.some(({ namespace }) => namespace !== undefined);
  await printList(
    input,
    plain(state).shards,
    [
      "shard",
      "leader",
      "voters",
      "learners",
      "entries",
      "behind",
      ...(hasNames ? ["namespace"] : []),
    ],
    state.shards.map(({ id, leader, voters, learners, applied, lag, namespace = "" }) => [
      String(id),
      leader ?? mark("none", "bad"),
      voters.join(" "),
      learners.join(" "),
      String(applied),
      [...lag].flatMap(([node, entries]) => (entries > 0 ? [`${node}: ${entries}`] : [])).join(" "),
      ...(hasNames ? [namespace] : []),
    ]),
  );
}

function plain(state: ClusterState) {
  return {
    ...state,
    shards: state.shards.map((shard) => ({ ...shard, lag: Object.fromEntries(shard.lag) })),
  };
}

/** Shows the shard and the nodes of a key, and the part of the key that decides them. */
export async function locate(input: Input, { caller }: Connection): Promise<void> {
  const key = input.argument(0);
  const location = await callJson(caller, "GET", locatePath(key));
  if (formatOf(input) === "json") {
    printJson(location);
    return;
  }
  const tag = /\{([^}]+)\}/.exec(key)?.[1];
  const voters = Array.isArray(location["voters"]) ? location["voters"].join(", ") : "";
  print(`${key} is on shard ${text(location["shard"])}, with replicas on ${voters}.`);
  print(`${text(location["leader"]) || "No node"} leads the shard.`);
  print(
    tag === undefined
      ? "The hash of the whole key decides this. Keys with the same {tag} share a shard."
      : `The hash of the tag "${tag}" decides this, so all keys with {${tag}} are on this shard.`,
  );
}

/** Shows the keys that receive a large part of the requests to their shard. */
export async function hotKeys(input: Input, { caller }: Connection): Promise<void> {
  const document = await callJson(caller, "GET", paths.hotKeys);
  const percent = (share: number): string => `${Math.round(100 * share)} %`;
  await printList(
    input,
    document,
    ["key", "of its shard's requests", "shard", "of all requests"],
    resultOf(hotKeysSchema, document).keys.map((hot) => [
      Buffer.from(keyOf(hot)).toString(),
      percent(hot.share),
      String(hot.shard),
      percent(hot.shardShare),
    ]),
  );
}
