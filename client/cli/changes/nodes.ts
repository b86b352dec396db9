import { canStopSchema } from "../../../cluster/documents/operations.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { isMachineName } from "../../../cluster/sharding/machines.ts";
import { FlotillaError } from "../../base/errors.ts";
import { askCluster } from "../../calls/admin/cluster-view.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import * as wire from "../../connection/http/wire.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { formatOf, note, print, printJson, printList, report } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { follow, runReconfigurations } from "./follow.ts";
import { changeText, movesText, reconfigurationOf } from "./reconfiguration-text.ts";

/** Moves all replicas away from a node or a machine. */
export async function drain(input: Input, { caller }: Connection): Promise<void> {
  await vacate(input, caller, "drain");
}

/** Removes a node or a machine from the cluster, after all of its replicas have moved. */
export async function remove(input: Input, { caller }: Connection): Promise<void> {
  await vacate(input, caller, "remove");
}

/** Allows the cluster to place replicas on a drained node or machine again. */
export async function undrain(input: Input, { caller }: Connection): Promise<void> {
  const { name, isMachine } = await subjectOf(input, caller, "undrain");
  const answer = isMachine
    ? await callJson(caller, "POST", wire.machinePath(name, "/undrain"))
    : await callJson(caller, "POST", wire.nodePath(name, "/undrain"));
  report(input, answer, `${isMachine ? "the machine " : ""}${name} can have replicas again`);
}

/** Says whether nodes can be stopped together without an outage. */
export async function canStop(input: Input, { caller }: Connection): Promise<void> {
  const query = { id: input.rest, machine: input.text("machine") };
  if (query.id.length === 0 && query.machine === undefined) {
    throw new UsageError("name a node, or a machine with --machine");
  }
  if (query.id.length > 0) {
    await nameOthers(caller, "can-stop", query.id, query.machine);
  }
  const answer = await callJson(caller, "GET", wire.pathWith(wire.nodePath("can-stop"), query));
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
    wire.pathWith(wire.shardPath(shard, "/transfer"), { to: node }),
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

/** Lists reconfigurations, or follows one until it ends. */
export async function jobs(input: Input, { caller }: Connection): Promise<void> {
  const [id] = input.args;
  if (id !== undefined) {
    await follow(input, caller, reconfigurationOf(await callJson(caller, "GET", wire.jobPath(id))));
    return;
  }
  const all = wire.listOf((await callJson(caller, "GET", wire.paths.jobs))["jobs"]);
  const listed = all.map(reconfigurationOf);
  // Scripts count columns, so this one comes last.
  const hasChanges = listed.some((it) => changeText(it) !== "");
  await printList(
    input,
    all,
    ["job", "kind", "node", "state", "moves", "waits for", ...(hasChanges ? ["change"] : [])],
    listed.map((it) => [
      String(it.id),
      it.kind,
      it.nodeId ?? "",
      it.state,
      movesText(it),
      it.waiting ?? "",
      ...(hasChanges ? [changeText(it)] : []),
    ]),
  );
}

/** Cancels a reconfiguration. Finished moves stay. */
export async function cancel(input: Input, { caller }: Connection): Promise<void> {
  const id = input.argument(0);
  await follow(
    input,
    caller,
    reconfigurationOf(await callJson(caller, "DELETE", wire.jobPath(id))),
  );
}

async function vacate(input: Input, caller: Caller, command: "drain" | "remove"): Promise<void> {
  const { name, isMachine } = await subjectOf(input, caller, command);
  const [method, action] =
    command === "drain" ? (["POST", "/drain"] as const) : (["DELETE", ""] as const);
  const path = wire.pathWith((isMachine ? wire.machinePath : wire.nodePath)(name, action), {
    dry_run: input.has("dryRun"),
  });
  const start = async () =>
    isMachine
      ? wire.listOf((await callJson(caller, method, path))["jobs"]).map(reconfigurationOf)
      : reconfigurationOf(await callJson(caller, method, path));
  await runReconfigurations(input, caller, [start]);
}

/** Returns the node or the machine that a command is about. For a node, names its neighbours. */
async function subjectOf(input: Input, caller: Caller, command: string) {
  const [[node], machine] = [input.args, input.text("machine")];
  if (node !== undefined && machine === undefined) {
    await nameOthers(caller, command, [node]);
    return { name: node, isMachine: false };
  }
  if (node !== undefined || machine === undefined) {
    throw new UsageError("name either a node, or a machine with --machine");
  }
  if (!isMachineName(machine)) {
    throw new UsageError("--machine needs the name of a machine: `flotilla status` shows it");
  }
  // The command may be talking to that machine, and must know other nodes before it stops.
  await caller.endpoints.discover();
  return { name: machine, isMachine: true };
}

/** Names the nodes that share a machine with `ids`, except those of the machine `whole`. */
async function nameOthers(
  caller: Caller,
  command: string,
  ids: readonly string[],
  whole?: string,
): Promise<void> {
  const { nodes } = await askCluster(caller).catch((error: unknown) => {
    // A proxy may pass on the command, but not this question.
    if (error instanceof FlotillaError && error.status !== undefined) {
      return { nodes: [] };
    }
    throw error;
  });
  const places = nodes.map(({ node_id: id, machine = id }) => ({ id, machine }));
  for (const machine of new Set(places.map((place) => place.machine))) {
    const own = places.filter((place) => place.machine === machine).map(({ id }) => id);
    const others = own.filter((id) => !ids.includes(id));
    if (machine !== whole && others.length > 0 && others.length < own.length) {
      note(
        `the machine ${machine} also has ${others.join(", ")}, which this command leaves out. ` +
          `For the whole machine, run \`flotilla ${command} --machine ${machine}\`.`,
      );
    }
  }
}
