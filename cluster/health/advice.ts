import { firstProcessOf, Machines } from "../sharding/machines.ts";
import { NodeId } from "../types.ts";
import { isDrained, type NamespaceUsage, type ReportedNode } from "./evidence.ts";
import { sizeText } from "./format.ts";
import type { Situation } from "./situation.ts";

/* The next steps that depend on the situation, or that several findings share. */

/** One sentence with the figures, and the next step with its command in backticks. */
export type FindingText = readonly [detail: string, next: string];

/** The command that waits until the cluster has repaired itself. */
export const waitCommand = "`flotilla status --wait healthy`";
/** The command that adds a node. */
export const joinCommand = "`flotilla start --join PEER_ADDRESS`";
/** The part of its quota from which a namespace is a risk. It equals the limit of the alert. */
export const quotaShareMax = 0.8;

/** The advice for freeing space in a namespace. Deleted values count until they are compacted. */
const shrinkAdvice = "delete keys with `etcdctl del` and then run `etcdctl compact REVISION`";

/** The command that saves all keys. */
export const backupCommand = "`flotilla backup TARGET`";

/** Describes a node that does not know its cluster yet. */
export function describeStartingNode({
  state: { views = [] },
  absentFounders = [],
}: Situation): FindingText {
  const [id, absent] = [views[0]?.nodeId, absentFounders.join(", ")];
  return absent === ""
    ? [
        `${id} does not know its cluster yet, so no key can be used through it.`,
        `Run ${waitCommand}. If this lasts, the log of ${id} says what it waits for.`,
      ]
    : [
        `The cluster is not founded yet: ${id} waits for ${absent}, because all nodes of --initial-cluster must agree.`,
        `Start ${absent}, or repair the network, and run ${waitCommand}. The log of ${id} says why there is no answer.`,
      ];
}

/** Returns whether a node runs without its data. Empty further processes wait for it. */
function awaitsAdmission(id: string, { state }: Situation): boolean {
  return state.shards.some(({ emptyVoters }) => emptyVoters.includes(id));
}

/** Returns the advice for bringing nodes back. A further process starts only with its process 1. */
export function restartAdvice(away: readonly ReportedNode[], situation: Situation): string {
  const [services, held] = [new Set<string>(), new Array<string>()];
  for (const node of away) {
    const first = firstProcessOf(node, situation.state.nodes);
    if (first !== null && awaitsAdmission(first, situation)) {
      held.push(`Without data, ${node.id} starts only after ${first} is admitted.`);
    } else {
      const isWithFirst = first === null || away.some(({ id }) => id === first);
      services.add(isWithFirst ? (first ?? node.id) : `${first} again with all its processes`);
    }
  }
  const start = `Start ${[...services].join(", ") || "the nodes that are away"}, or repair the network.`;
  return (services.size === 0 && held.length > 0 ? held : [start, ...held]).join(" ");
}

/** Describes a node that is away. */
export function describeUnreachableNode(node: ReportedNode, situation: Situation): FindingText {
  const { id, role } = node;
  const { state, gone, waiting } = situation;
  const first = firstProcessOf(node, state.nodes);
  const number = first === null ? "" : id.slice(first.length + 1);
  const processes = `\`--processes ${number}\` or more`;
  const aside = `the folder processes/${number} in the data directory of ${first} aside`;
  if (first !== null && node.isBanned) {
    return [
      `${id} is not reachable, and a recovery has banned its data directory.`,
      `Move ${aside}, and restart that service with ${processes}.`,
    ];
  }
  if (first !== null && awaitsAdmission(first, situation)) {
    return [
      `${id} is not reachable. Without data, it starts only after ${first} is admitted, which is process 1 of its machine.`,
      `If the service of ${first} has the wrong directory or lacks its mount, restart it with its own. Otherwise the log of ${first} says what it waits for. Then run ${waitCommand}.`,
    ];
  }
  const remove = `\`flotilla remove ${id}\``;
  const start =
    first === null
      ? `Start or resume ${id}, or repair its network.`
      : `Start or restart the service of ${first} with ${processes}, or repair the network of its machine.`;
  const keep = state.nodes.some((other) => other.id.startsWith(`${id}.`) && !other.isBanned)
    ? " Leave its folder processes in place, which holds other nodes."
    : "";
  if (node.isBanned) {
    const options = `--node-id ${id}${role === "reader" ? " --role reader" : ""} --join PEER_ADDRESS`;
    const removal =
      gone.length + waiting.length > 0 ? "" : ` If it is gone for good, run ${remove}.`;
    return [
      `${role === "reader" ? "The reader " : ""}${id} is not reachable, and a recovery has banned its data directory.`,
      `Move its files aside, and start ${id} with an empty directory: \`flotilla start ${options}\`, with its other options except --initial-cluster.${keep}${removal}`,
    ];
  }
  const empty =
    first === null
      ? `If its data is lost or a recovery has banned it, start it with an empty directory and the same --node-id.${keep}`
      : `If the data of ${id} is damaged, first move ${aside}.`;
  if (isDrained(node, state)) {
    return [
      `${id} is drained and not reachable, and no shard needs it.`,
      `Run ${remove}, or start it and run \`flotilla undrain ${id}\`.`,
    ];
  }
  if (role === "reader") {
    const detail = `The reader ${id} is not reachable, and writes do not depend on it.`;
    return [detail, `${start} ${empty} If it is gone for good, run ${remove}.`];
  }
  const detail = `${id} is not reachable.`;
  // A removal needs a majority of every shard, and so does the admission of an empty directory.
  if (gone.length + waiting.length > 0) {
    return [detail, `${start} Then run ${waitCommand}.`];
  }
  return !lacksNodes(situation)
    ? [detail, `${start} ${empty} If it is gone for good, run ${remove}.`]
    : [detail, `${start} ${empty} Then run ${waitCommand}.`];
}

/** Describes a running node that takes no replicas, and that no reconfiguration is about. */
export function describeDrainedNode(
  node: ReportedNode,
  { state }: Pick<Situation, "state">,
): FindingText {
  const { id, machine = id } = node;
  const next = `Run \`flotilla undrain ${id}\`, or \`flotilla remove ${id}\` if it is no longer needed.`;
  if (!isDrained(node, state)) {
    return [`${id} takes no new replicas, and no job moves those that it has.`, next];
  }
  const used = state.nodes
    .filter((other) => (other.machine ?? other.id) === machine && !isDrained(other, state))
    .map((other) => other.id);
  return used.length === 0
    ? [`${id} is drained and may be stopped.`, next]
    : [
        `${id} is drained, but its machine also has ${used.join(", ")}.`,
        `${next} To empty the machine, run \`flotilla drain --machine ${machine}\`.`,
      ];
}

function usableNodes({ voting }: Situation): number {
  return voting.filter(({ isUp, state }) => isUp && state === "active").length;
}

/** Returns whether too few nodes can take replicas for the replication factor. */
export function lacksNodes(situation: Situation): boolean {
  const isShort = usableNodes(situation) < (situation.state.replicationFactor ?? 3);
  return isShort || lacksMachines(situation);
}

/** Returns whether the working nodes suffice, but the machine rule keeps replicas off them. */
function lacksMachines({ voting, state }: Situation): boolean {
  const factor = state.replicationFactor ?? 3;
  const machines = new Machines({
    nodes: voting.map(({ id, machine = id }) => ({ id: NodeId(id), machine })),
  });
  const usable = voting
    .filter((it) => it.isUp && it.state === "active")
    .map(({ id }) => NodeId(id));
  const limit = machines.limit(factor);
  const placeable = usable.filter(
    (id, at) => machines.countOnMachine(usable.slice(0, at), id) < limit,
  ).length;
  return usable.length >= factor && placeable < factor;
}

/** Returns the advice for too few nodes. It never suggests fewer than three replicas. */
export function addNodesAdvice(situation: Situation): string {
  if (lacksMachines(situation)) {
    return `Add a machine with ${joinCommand}.`;
  }
  const usable = usableNodes(situation);
  const missing = (situation.state.replicationFactor ?? 3) - usable;
  const mayLower = usable >= 3;
  return `Add ${missing === 1 ? "a node" : `${missing} nodes`} with ${joinCommand}${mayLower ? `, or run \`flotilla replicas set ${usable}\`` : ""}.`;
}

/** Returns the advice for shards with missing replicas. */
export function missingReplicasAdvice(situation: Situation): string {
  const { away, state } = situation;
  const needed = away.filter((node) => node.role !== "reader" && !isDrained(node, state));
  const step =
    needed.length > 0
      ? `Bring back or replace ${needed.map(({ id }) => id).join(", ")}.`
      : lacksNodes(situation)
        ? addNodesAdvice(situation)
        : "The cluster copies them by itself.";
  return `${step} Stop no other node and delete no data directory until ${waitCommand} succeeds.`;
}

/** Says how much space a node with a nearly full disk lacks, rounded up to whole mebibytes. */
export function describeMissingSpace({ id, load }: ReportedNode): string {
  const freeBytes = load?.freeBytes ?? 0;
  if (load?.neededBytes === undefined) {
    return `${id} has ${sizeText(freeBytes)} free (its log names the need)`;
  }
  return `${id} needs ${Math.max(1, Math.ceil((load.neededBytes - freeBytes) / 2 ** 20))} MiB more`;
}

/** Returns the advice for freeing disk space. */
export function freeSpaceAdvice({ state }: Situation): string {
  const native =
    "Enlarge the disk or delete other files on it, or delete keys with `flotilla del --prefix PREFIX`.";
  return state.shards.some(({ namespace }) => namespace !== undefined)
    ? `${native} In a namespace, ${shrinkAdvice}, or delete all of it with \`flotilla namespace delete NAME\`. \`flotilla namespace list\` shows their sizes.`
    : native;
}

/** Describes a namespace that is full or nearly so. Returns nothing for any other. */
export function describeQuota(name: string, usage: NamespaceUsage): readonly FindingText[] {
  const { usedBytes, quotaBytes, isLoading } = usage;
  const sizes = `${sizeText(usedBytes)} of ${sizeText(quotaBytes)}`;
  const detail =
    usedBytes >= quotaBytes
      ? `The namespace ${name} is full (${sizes}), and refuses puts and new leases.`
      : `The namespace ${name} uses ${Math.floor((100 * usedBytes) / quotaBytes)} % of its quota (${sizes}).`;
  const next = `Raise the quota with \`flotilla namespace create ${name} --quota SIZE\`, or ${shrinkAdvice}.`;
  return isLoading || usedBytes < quotaShareMax * quotaBytes ? [] : [[detail, next]];
}
