import { featureLevels, newestFeatureLevel, type Feature } from "../../cluster/feature-level.ts";
import { type NamespaceTrouble, type NamespaceUsage, troubleOf } from "./health/namespaces.ts";

/** The state of a node, as all nodes together report it. */
export interface NodeState {
  readonly id: string;
  readonly address: string;
  readonly isUp: boolean;
  /** `active`, `draining` or `dead`. Replicas leave nodes that are draining or dead. */
  readonly state: string;
  /** Counters since the start of the process. Null if the node does not answer. */
  readonly load: NodeLoad | null;
  readonly zone?: string;
  /** `voter`, or `reader` for a node that receives every shard and never votes. */
  readonly role?: string;
  /** Whether the node answers, but has no connection to the other nodes. It is not up then. */
  readonly isCutOff?: boolean;
  /** The reason why the node has not answered the command, or null. */
  readonly silence?: string | null;
  /** The highest feature level that the node agrees to. Null if no node can tell. */
  readonly featureLevel?: number | null;
}

/** The report of a node that has answered the command. */
export interface NodeViewState {
  readonly nodeId: string;
  readonly url: string;
  readonly epoch: string;
  /** The nodes that this node does not reach. */
  readonly unreached: readonly string[];
  /** Shards that have a leader, which this node has not known for seconds. */
  readonly unknownLeaders: readonly number[];
}

/** Counters of a node since its start, and its current use of memory and disk. */
export interface NodeLoad {
  readonly uptimeMs: number;
  readonly busyMs: number;
  readonly processorMs: number;
  readonly memoryBytes: number;
  readonly freeBytes: number | null;
  readonly sizeBytes: number | null;
  /** Present if the disk is nearly full. */
  readonly isDiskLow?: true;
  readonly reads: number;
  readonly writes: number;
}

/** The state of a shard, as its leader reports it. */
export interface ShardState {
  readonly id: number;
  /** The name of the namespace, if the shard is one. */
  readonly namespace?: string;
  /** Absent if the shard is no namespace, or if no node with a replica has reported it. */
  readonly usage?: NamespaceUsage;
  readonly leader: string | null;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  /** Voters that run without a complete replica. */
  readonly emptyVoters: readonly string[];
  /** Number of applied entries. `top` computes the writes per second from it. */
  readonly applied: number;
  /** Number of entries that each follower lacks, by node id. */
  readonly lag: ReadonlyMap<string, number>;
}

/** The state of a cluster. */
export interface ClusterState {
  readonly clusterId: string;
  readonly epoch: string;
  readonly featureLevel?: number;
  /** The backup whose restore is not complete, if there is one. */
  readonly restoringBackupId?: string;
  readonly nodes: readonly NodeState[];
  readonly shards: readonly ShardState[];
  readonly views?: readonly NodeViewState[];
  /** Given addresses at which a node answers that is no member of this cluster. */
  readonly strangers?: readonly string[];
  /** The advice of the cluster to add shards. It does not change the health. */
  readonly recommendation?: { readonly detail: string; readonly command: string };
}

/** The state of a cluster, as the command shows it. */
export interface Verdict {
  readonly health: "good" | "warning" | "bad";
  readonly sentences: readonly string[];
}

/** Maximum number of entries by which a replica lags in normal operation. */
const lagMax = 1000;

/** Summarizes the state of a cluster in a few sentences, and says what to do. */
export function judge(state: ClusterState): Verdict {
  const verdict = judgeReplicas(state);
  if (state.restoringBackupId === undefined) {
    return verdict;
  }
  const restore = `The restore of the backup ${state.restoringBackupId} is not complete, so no key can be used. If it was interrupted, run \`flotilla restore\` again with the same backup, or give up with \`flotilla restore --abandon\`.`;
  const others = verdict.health === "good" ? [] : verdict.sentences;
  return { health: "bad", sentences: [restore, ...others] };
}

function fullDisks({
  nodes,
  shards,
}: ClusterState): Record<"problems" | "notes", readonly string[]> {
  const low = nodes.filter(({ load }) => load?.isDiskLow).map(({ id }) => id);
  const stopped = shards.filter(
    ({ voters }) =>
      low.length > 0 && 2 * voters.filter((id) => low.includes(id)).length >= voters.length,
  );
  const refusal = `Writes that would store more to ${shardNames(stopped)} are refused.`;
  return {
    problems: stopped.length > 0 ? [refusal] : [],
    notes:
      low.length > 0
        ? [`Nearly full disks: ${low.join(", ")}. Enlarge them, or delete keys or other files.`]
        : [],
  };
}

function judgeReplicas(state: ClusterState): Verdict {
  const { nodes, shards } = state;
  const empty = new Set(shards.flatMap(({ emptyVoters }) => emptyVoters));
  const away = nodes.filter(({ id, isUp }) => !isUp && !empty.has(id)).map(({ id }) => id);
  const loss = lossSentences(state);
  const atRisk = shards.filter(({ voters }) => voters.some((id) => isDown(id, nodes)));
  const behind = lagging(state);
  const troubles = (severity: NamespaceTrouble["severity"]): readonly string[] =>
    namespaceTroubles(state)
      .filter((trouble) => trouble.severity === severity)
      .map(({ detail, next }) => `${detail} ${next}`);
  const isLoading = shards.some(({ usage }) => usage?.isLoading);
  const disks = fullDisks(state);
  const sentences = [
    ...(away.length > 0 ? [`Not reachable: ${away.join(", ")}.`] : []),
    ...disagreements(state),
    ...loss,
    ...(loss.length === 0 && atRisk.length > 0
      ? [
          `${isLoading ? "Some" : "All keys can be used, but some"} replicas of ${shardNames(atRisk)} are not reachable.`,
        ]
      : []),
    ...(behind.length > 0 ? [`Replicas of ${shardNames(behind)} are catching up.`] : []),
    ...disks.problems,
    ...troubles("problem"),
  ];
  // One copy can be what the operator has chosen, so it does not change the health.
  const single = shards.filter((shard) => copiesOf(shard, nodes) === 1);
  const copies = supports(state, "backups") ? "backups" : "exports";
  const upgrade = unfinishedUpgrade(state);
  const notes = [
    ...disks.notes,
    ...troubles("risk"),
    ...(single.length > 0
      ? [
          `No redundancy: only one copy of ${shardNames(single)} is available. Keep all data directories, and take ${copies}.`,
        ]
      : []),
    ...nodes
      .filter(({ role, isUp }) => role === "reader" && !isUp)
      .map(({ id }) => `${id} is a reader, so writes do not depend on it.`),
    ...nodes
      .filter((node) => isDrained(node, state))
      .map(
        ({ id, isUp }) =>
          `${id} is drained${isUp ? " and may be stopped" : ", so no shard needs it"}.`,
      ),
    ...(upgrade === null ? [] : [`${upgrade.detail} ${upgrade.next}`]),
  ];
  if (sentences.length === 0) {
    return { health: "good", sentences: ["All nodes and shards work.", ...notes] };
  }
  return { health: loss.length > 0 ? "bad" : "warning", sentences: [...sentences, ...notes] };
}

/** Returns the namespaces that refuse clients or will soon, unless a whole restore explains it. */
export function namespaceTroubles(state: ClusterState): readonly NamespaceTrouble[] {
  return (state.restoringBackupId === undefined ? state.shards : []).flatMap(
    ({ namespace, usage }) => (namespace && usage && troubleOf(namespace, usage)) || [],
  );
}

/** Returns whether the feature level of the cluster allows a feature. */
export function supports(
  { featureLevel = newestFeatureLevel }: ClusterState,
  feature: Feature,
): boolean {
  return featureLevel >= featureLevels[feature];
}

/** Names the nodes that keep the cluster below the feature level of this release, if any do. */
export function unfinishedUpgrade(
  state: ClusterState,
): { readonly detail: string; readonly next: string } | null {
  const { featureLevel = newestFeatureLevel } = state;
  const names = state.nodes
    .filter((node) => node.state !== "dead" && (node.featureLevel ?? 0) < newestFeatureLevel)
    .map(({ id, featureLevel: own }) => `${id} (${own ? `level ${own}` : "not reachable"})`);
  if (featureLevel >= newestFeatureLevel || names.length === 0) {
    return null;
  }
  const lack = supports(state, "backups") ? "" : " So it cannot take backups.";
  return {
    detail: `The cluster has feature level ${featureLevel} instead of ${newestFeatureLevel}, held back by ${names.join(", ")}.${lack}`,
    next: "To finish the upgrade, start these nodes with the new release and without --feature-level, one at a time.",
  };
}

/** Returns whether a drain has ended. Like every member, the node still follows the meta shard. */
export function isDrained({ id, state }: NodeState, { shards }: ClusterState): boolean {
  const holds = (shard: ShardState): boolean =>
    shard.voters.includes(id) || (shard.id !== 0 && shard.learners.includes(id));
  return state === "draining" && !shards.some(holds);
}

function isDown(id: string, nodes: readonly NodeState[]): boolean {
  return nodes.some((node) => node.id === id && !node.isUp);
}

/** Returns the number of voters that are up and have their data. */
export function copiesOf({ voters, emptyVoters }: ShardState, nodes: readonly NodeState[]): number {
  return voters.filter((id) => !isDown(id, nodes) && !emptyVoters.includes(id)).length;
}

/** Returns the shards with a replica that is up, but far behind. */
export function lagging({ nodes, shards }: ClusterState): readonly ShardState[] {
  return shards.filter(({ lag }) =>
    [...lag].some(([id, entries]) => !isDown(id, nodes) && entries > lagMax),
  );
}

/** Says where the views of the nodes differ, and when a single view must not be trusted. */
export function disagreements(state: ClusterState): readonly string[] {
  const { nodes, views = [], strangers = [] } = state;
  const sentences = nodes
    .filter(({ isCutOff }) => isCutOff)
    .map(
      ({ id }) =>
        `The nodes disagree: ${id} runs, but is cut off from the other nodes. Do not trust its view.`,
    );
  for (const { nodeId, unreached, unknownLeaders } of views) {
    const missed = unreached.filter((id) => nodes.some((node) => node.id === id && node.isUp));
    if (isDown(nodeId, nodes)) {
      continue;
    }
    if (missed.length > 0) {
      sentences.push(
        `The nodes disagree: ${nodeId} does not reach ${missed.join(", ")}, but other nodes do.`,
      );
    } else if (unknownLeaders.length > 0) {
      const names = shardNames(unknownLeaders.map((id) => ({ id })));
      sentences.push(`The nodes disagree: ${nodeId} knows no leader of ${names}, but others do.`);
    }
  }
  const empty = new Set(state.shards.flatMap(({ emptyVoters }) => emptyVoters));
  const voting = nodes.filter(({ role }) => role !== "reader");
  const running = voting.filter(({ id, isUp, isCutOff }) => isUp || isCutOff || empty.has(id));
  if (views.length > 0 && 2 * running.length <= voting.length) {
    const names = views.map(({ nodeId }) => nodeId).join(", ");
    sentences.push(
      `This is only the view of ${names}. If the other nodes run behind a broken network, ask them with --endpoints.`,
    );
  }
  return [
    ...sentences,
    ...strangers.map((url) => `The node at ${url} is no member of this cluster.`),
  ];
}

/** Says why shards cannot be used, and names the remedy. Returns nothing if all can be used. */
export function lossSentences({ nodes, shards }: ClusterState): readonly string[] {
  const lost = shards.filter(
    ({ leader, voters }) =>
      leader === null || 2 * voters.filter((id) => !isDown(id, nodes)).length <= voters.length,
  );
  const gone = lost.filter(({ voters, emptyVoters }) => emptyVoters.length * 2 >= voters.length);
  const rest = lost.filter((shard) => !gone.includes(shard));
  const waiting = rest.filter((shard) => copiesOf(shard, nodes) * 2 <= shard.voters.length);
  const electing = rest.filter((shard) => !waiting.includes(shard));
  const empty = [...new Set(lost.flatMap(({ emptyVoters }) => emptyVoters))].sort();
  const sentences = empty.length > 0 ? [`Running without their data: ${empty.join(", ")}.`] : [];
  if (gone.length > 0) {
    sentences.push(
      `Keys of ${shardNames(gone)} cannot be used: the data of a majority is gone, so waiting does not help.`,
      "If a node was started with the wrong directory or without its mount, start it with its own directory. If the cluster refuses that one, keep it. Then, or if the data is lost, run `flotilla recover plan`.",
    );
  }
  if (waiting.length > 0) {
    sentences.push(
      `Keys of ${shardNames(waiting)} cannot be used until a majority of their nodes is back.`,
      waiting.some(({ voters }) =>
        nodes.some(({ id, isCutOff }) => isCutOff && voters.includes(id)),
      )
        ? "Repair the network between the nodes, and start those that do not run."
        : "Start the nodes that are away. If their data is lost for good, run `flotilla recover plan`.",
    );
  }
  const old = nodes.filter(
    ({ isUp, featureLevel }) => isUp && (featureLevel ?? Infinity) < featureLevels.recovery,
  );
  if (gone.length + waiting.length > 0 && old.length > 0) {
    sentences.push(`Before a recovery, upgrade ${old.map(({ id }) => id).join(", ")}.`);
  }
  if (electing.length > 0) {
    sentences.push(
      `Keys of ${shardNames(electing)} cannot be used until a leader is elected. If this lasts, check the network between the nodes.`,
    );
  }
  return sentences;
}

/** Returns the numbers of the first few shards as text. */
export function shardNames(shards: readonly Pick<ShardState, "id" | "namespace">[]): string {
  const ids = shards.map(({ id, namespace }) =>
    namespace ? `${id} (namespace ${namespace})` : id,
  );
  const names =
    ids.length > 9 ? `${ids.slice(0, 8).join(", ")} and ${ids.length - 8} more` : ids.join(", ");
  return `${ids.length === 1 ? "shard" : "shards"} ${names}`;
}
