import type { Caller } from "../caller.ts";
import { listOf, parseDocument, paths, text, type Document } from "../wire.ts";

/** The state of a node, as the cluster reports it. */
export interface NodeState {
  readonly id: string;
  readonly address: string;
  readonly isUp: boolean;
  /** `active`, `draining` or `dead`. Replicas leave nodes that are draining or dead. */
  readonly state: string;
  /** Counters since the start of the process. Null if the node does not answer. */
  readonly load: NodeLoad | null;
}

/** Counters of a node since its start, and its current use of memory and disk. */
export interface NodeLoad {
  readonly uptimeMs: number;
  readonly busyMs: number;
  readonly processorMs: number;
  readonly memoryBytes: number;
  readonly freeBytes: number | null;
  readonly sizeBytes: number | null;
  readonly reads: number;
  readonly writes: number;
}

/** The state of a shard, as its leader reports it. */
export interface ShardState {
  readonly id: number;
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
  /** The backup whose restore is not complete, if there is one. */
  readonly restoringBackupId?: string;
  readonly nodes: readonly NodeState[];
  readonly shards: readonly ShardState[];
}

/** Asks all nodes, because each knows only the lag of the shards that it leads. */
export async function readCluster(caller: Caller): Promise<ClusterState> {
  const read = async (path: string): Promise<Document> =>
    parseDocument((await caller.call({ method: "GET", path, kind: "repeatable" })).body);
  const view = await read(paths.cluster);
  const loads = new Map(
    listOf((await read(paths.nodes))["nodes"]).map((node) => [text(node["node_id"]), node["load"]]),
  );
  await caller.endpoints.learn();
  const answers = await caller.askAll(paths.cluster);
  const views = [view, ...answers.map(({ body }) => parseDocument(body))];
  const nodes = listOf(view["nodes"]).map((node): NodeState => {
    const id = text(node["node_id"]);
    const load = loads.get(id);
    const isUp = node["is_connected"] === true;
    const address = text(node["http_address"]);
    const state = text(node["state"]);
    return { id, address, isUp, state, load: isObject(load) ? loadOf(load) : null };
  });
  const shards = listOf(view["shards"]).map((shard) => shardOf(shard, views));
  const restoring = view["restoring_backup_id"];
  return {
    clusterId: text(view["cluster_id"]),
    epoch: text(view["epoch"]),
    nodes,
    shards,
    ...(typeof restoring === "string" ? { restoringBackupId: restoring } : {}),
  };
}

function shardOf(shard: Document, views: readonly Document[]): ShardState {
  const id = Number(shard["shard"]);
  const seen = views
    .flatMap((view) => listOf(view["shards"]))
    .filter((each) => Number(each["shard"]) === id)
    .map((each) => ({
      leader: each["leader"],
      empty: namesOf(each["empty_voters"]),
      local: isObject(each["local"]) ? each["local"] : {},
    }));
  const led = seen.find(({ local }) => local["role"] === "leader");
  const leader = led?.leader ?? shard["leader"];
  const lag = isObject(led?.local["lag_entries"]) ? led.local["lag_entries"] : {};
  return {
    id,
    leader: typeof leader === "string" ? leader : null,
    voters: namesOf(shard["voters"]),
    learners: namesOf(shard["learners"]),
    emptyVoters: [...new Set(seen.flatMap(({ empty }) => empty))].sort(),
    applied: Math.max(0, ...seen.map(({ local }) => Number(local["applied_index"] ?? 0))),
    lag: new Map(Object.entries(lag).map(([node, entries]) => [node, Number(entries)])),
  };
}

function loadOf(load: Document): NodeLoad {
  const disk = isObject(load["disk"]) ? load["disk"] : null;
  return {
    uptimeMs: Number(load["uptime_ms"]),
    busyMs: Number(load["event_loop_busy_ms"]),
    processorMs: Number(load["processor_ms"]),
    memoryBytes: Number(load["memory_bytes"]),
    freeBytes: disk && Number(disk["free_bytes"]),
    sizeBytes: disk && Number(disk["size_bytes"]),
    reads: countOf(load["reads"]),
    writes: countOf(load["writes"]),
  };
}

/** Returns the number of operations, which is the value of the last bucket. */
function countOf(work: unknown): number {
  const buckets = isObject(work) ? work["latency_buckets"] : [];
  return Array.isArray(buckets) ? Number(buckets.at(-1) ?? 0) : 0;
}

function namesOf(value: unknown): readonly string[] {
  return Array.isArray(value) ? value.map(String) : [];
}

function isObject(value: unknown): value is Document {
  return typeof value === "object" && value !== null;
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

function judgeReplicas({ nodes, shards }: ClusterState): Verdict {
  const empty = new Set(shards.flatMap(({ emptyVoters }) => emptyVoters));
  const down = nodes.filter(({ isUp }) => !isUp).map(({ id }) => id);
  const isDown = (id: string): boolean => down.includes(id);
  const away = down.filter((id) => !empty.has(id));
  const copiesOf = ({ voters, emptyVoters }: ShardState): number =>
    voters.filter((id) => !isDown(id) && !emptyVoters.includes(id)).length;
  const lost = shards.filter(
    (shard) =>
      shard.leader === null ||
      shard.voters.filter((id) => !isDown(id)).length <= shard.voters.length / 2,
  );
  const atRisk = shards.filter(({ voters }) => voters.some(isDown));
  const lagging = shards.filter(({ lag }) =>
    [...lag].some(([id, entries]) => !isDown(id) && entries > lagMax),
  );
  const sentences = [
    ...(away.length > 0 ? [`Not reachable: ${away.join(", ")}.`] : []),
    ...lossSentences(lost, copiesOf),
    ...(lost.length === 0 && atRisk.length > 0
      ? [`All keys can be used, but some replicas of ${shardNames(atRisk)} are not reachable.`]
      : []),
    ...(lagging.length > 0 ? [`Replicas of ${shardNames(lagging)} are catching up.`] : []),
  ];
  // One copy can be what the operator has chosen, so it does not change the health.
  const single = shards.filter((shard) => copiesOf(shard) === 1);
  const notes =
    single.length > 0
      ? [
          `No redundancy: only one copy of ${shardNames(single)} is available. Keep all data directories, and take backups.`,
        ]
      : [];
  if (sentences.length === 0) {
    return { health: "good", sentences: ["All nodes and shards work.", ...notes] };
  }
  return { health: lost.length > 0 ? "bad" : "warning", sentences: [...sentences, ...notes] };
}

/** Says why shards cannot be used, and names the remedy. */
function lossSentences(
  lost: readonly ShardState[],
  copiesOf: (shard: ShardState) => number,
): readonly string[] {
  const gone = lost.filter(({ voters, emptyVoters }) => emptyVoters.length * 2 >= voters.length);
  const rest = lost.filter((shard) => !gone.includes(shard));
  const waiting = rest.filter((shard) => copiesOf(shard) * 2 <= shard.voters.length);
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
      "Start the nodes that are away. If their data is lost for good, run `flotilla recover plan`.",
    );
  }
  if (electing.length > 0) {
    sentences.push(
      `Keys of ${shardNames(electing)} cannot be used until a leader is elected. If this lasts, check the network between the nodes.`,
    );
  }
  return sentences;
}

function shardNames(shards: readonly ShardState[]): string {
  const ids = shards.map(({ id }) => id);
  const names =
    ids.length > 8 ? `${ids.slice(0, 8).join(", ")} and ${ids.length - 8} more` : ids.join(", ");
  return `${ids.length === 1 ? "shard" : "shards"} ${names}`;
}
