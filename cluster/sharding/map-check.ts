import { ruleChanges, predates } from "../feature-level.ts";
import { isNodeId, metaShard } from "../types.ts";
import type { ClusterMap, NodeRecord, ShardRecord } from "./cluster-map.ts";
import { isMachineName } from "./machines.ts";
import { isNamespace, wrongNamespaceName } from "./namespaces.ts";
import { isReader } from "./readers.ts";
import { circle } from "./tokens.ts";

/** Limits of a valid map: far beyond useful sizes, but too low for a map to exhaust a node. */
export const mapLimits = {
  nodes: 256,
  dataShards: 4096,
  namespaces: 256,
  replicationFactor: 7,
  tokensPerShard: 1024,
  /** Maximum number of tokens of all shards together. */
  tokens: 2 ** 19,
  weight: 16,
  leaderZones: 16,
} as const;

const idPattern = /^[A-Za-z0-9._-]{1,64}$/;
const addressPattern =
  /^(https?:\/\/)?([A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):([0-9]{1,5})$/;

/** Returns whether `value` is a whole number from 1 to `max`. */
export function isCount(value: number, max: number): boolean {
  return Number.isInteger(value) && value >= 1 && value <= max;
}

/**
 * Returns the first reason why a map is not valid, as a sentence, or null if it is valid. Never
 * throws, because maps come from peers and disks.
 */
export function whatIsWrong(map: ClusterMap): string | null {
  return whatIsWrongBesideTokens(map) ?? wrongTokens(map.shards);
}

/**
 * Does the same as `whatIsWrong`, but ignores the tokens. A large map has tens of thousands, so
 * checking them takes too long for a change that leaves them as they are.
 */
export function whatIsWrongBesideTokens(map: ClusterMap): string | null {
  return (
    whatIsWrongWithMembers(map) ?? wrongShards(map) ?? wrongNamespaces(map) ?? wrongReaders(map)
  );
}

/** Does the same as `whatIsWrong`, but ignores the shards. So it can check a map without any. */
export function whatIsWrongWithMembers(map: ClusterMap): string | null {
  return (
    wrongHead(map) ??
    wrongNodes(map.nodes) ??
    wrongAddresses(map) ??
    wrongMachines(map) ??
    wrongLeaderZones(map) ??
    wrongArchivers(map)
  );
}

function wrongArchivers({ archivers, featureLevel }: ClusterMap): string | null {
  if (archivers === undefined) {
    return null;
  }
  if (predates(featureLevel, "archivers")) {
    return `archivers need feature level ${ruleChanges.archivers}, not ${featureLevel}`;
  }
  const isValid = archivers.every(({ keepMs, intervalMs, feedBytes }) =>
    [keepMs, intervalMs, feedBytes].every((it) => isCount(it, Number.MAX_SAFE_INTEGER)),
  );
  const ids = archivers.map(({ id }) => id);
  return isValid && archivers.length > 0
    ? wrongOrder("archiver", ids)
    : "the list of archivers is empty, or has a setting that is no positive integer";
}

function wrongMachines({ nodes, featureLevel }: ClusterMap): string | null {
  return firstOf(nodes, ({ id, machine }) => {
    if (machine !== undefined && predates(featureLevel, "machines")) {
      return `the machine of ${id} needs feature level ${ruleChanges.machines}, not ${featureLevel}`;
    }
    return machine === undefined || isMachineName(machine)
      ? null
      : `machine of node ${id} is malformed: ${JSON.stringify(machine)}`;
  });
}

/** A leader zone need not have a node, so that nodes can leave and join in any order. */
function wrongLeaderZones({ leaderZones: zones, featureLevel }: ClusterMap): string | null {
  if (zones === undefined) {
    return null;
  }
  if (predates(featureLevel, "leader_zones")) {
    return `leader zones need feature level ${ruleChanges.leader_zones}, not ${featureLevel}`;
  }
  if (!isCount(zones.length, mapLimits.leaderZones)) {
    return `a map has 1 to ${mapLimits.leaderZones} leader zones, not ${zones.length}`;
  }
  const malformed = zones.find((zone) => !idPattern.test(zone));
  return malformed === undefined
    ? wrongOrder("leader zone", zones.toSorted())
    : `a leader zone must match ${idPattern.source}, not ${JSON.stringify(malformed)}`;
}

function wrongHead(map: ClusterMap): string | null {
  if (!isCount(map.epoch, Number.MAX_SAFE_INTEGER)) {
    return `epoch must be a whole number from 1, not ${map.epoch}`;
  }
  if (!idPattern.test(map.clusterId)) {
    return `cluster id must match ${idPattern.source}, not ${JSON.stringify(map.clusterId)}`;
  }
  if (!isCount(map.replicationFactor, mapLimits.replicationFactor)) {
    return `replication factor must be 1 to ${mapLimits.replicationFactor}, not ${map.replicationFactor}`;
  }
  if (!isCount(map.tokensPerShard, mapLimits.tokensPerShard)) {
    return `tokens per shard must be 1 to ${mapLimits.tokensPerShard}, not ${map.tokensPerShard}`;
  }
  return null;
}

function wrongNodes(nodes: readonly NodeRecord[]): string | null {
  if (!isCount(nodes.length, mapLimits.nodes)) {
    return `a cluster has 1 to ${mapLimits.nodes} nodes, not ${nodes.length}`;
  }
  const valuesOf = (field: "id" | "instanceId") => nodes.map((node) => node[field]);
  return (
    wrongOrder("node", valuesOf("id")) ??
    firstOf(nodes, wrongNode) ??
    repeated("instance id", valuesOf("instanceId"))
  );
}

/** Nodes record their addresses one by one. So two that exchange them share one for a moment. */
function wrongAddresses({ nodes, featureLevel }: ClusterMap): string | null {
  return predates(featureLevel, "reused_addresses") ? repeatedAddress(nodes) : null;
}

/** Returns a sentence that names a peer address which two nodes have, or null. */
export function repeatedAddress(nodes: readonly NodeRecord[]): string | null {
  const addresses = nodes.map((node) => node.peerAddress);
  return repeated("peer address", addresses);
}

function wrongNode(node: NodeRecord): string | null {
  if (!isNodeId(node.id)) {
    return `node id is malformed: ${JSON.stringify(node.id)}`;
  }
  if (!idPattern.test(node.instanceId)) {
    return `instance id of node ${node.id} must match ${idPattern.source}, not ${JSON.stringify(node.instanceId)}`;
  }
  if (!idPattern.test(node.zone)) {
    return `zone of node ${node.id} must match ${idPattern.source}, not ${JSON.stringify(node.zone)}`;
  }
  if (!isAddress(node.peerAddress) || node.peerAddress.startsWith("http")) {
    return `peer address of node ${node.id} must be host:port, not ${JSON.stringify(node.peerAddress)}`;
  }
  if (!isAddress(node.httpAddress)) {
    return `HTTP address of node ${node.id} must be host:port, not ${JSON.stringify(node.httpAddress)}`;
  }
  return null;
}

function isAddress(value: string): boolean {
  const port = addressPattern.exec(value)?.[3];
  return port !== undefined && Number(port) <= 65535;
}

function wrongShards(map: ClusterMap): string | null {
  const { shards } = map;
  if (shards[0]?.id !== metaShard) {
    return "the first shard must be the meta shard, 0";
  }
  const data = shards.slice(1).filter(({ id }) => !isNamespace(id));
  if (!isCount(data.length, mapLimits.dataShards)) {
    return `a cluster has 1 to ${mapLimits.dataShards} data shards, not ${data.length}`;
  }
  if (map.lastShardId !== undefined && map.lastShardId <= (data.at(-1)?.id ?? 0)) {
    return `the last shard id must be above the ids of all shards, not ${map.lastShardId}`;
  }
  if (isNamespace(map.lastShardId ?? 0)) {
    return `the last shard id must be below the ids of namespaces, not ${map.lastShardId}`;
  }
  const nodes = new Set<string>(map.nodes.map((node) => node.id));
  const ids = shards.map((shard) => shard.id);
  return (
    wrongOrder("shard", ids) ??
    firstOf(shards, (shard) => wrongShard(shard, nodes) ?? wrongLifecycle(shard))
  );
}

function wrongShard(shard: ShardRecord, nodes: ReadonlySet<string>): string | null {
  const replicas = [...shard.voters, ...shard.learners];
  if (!Number.isInteger(shard.id) || shard.id >= 2 ** 31) {
    return `shard id out of range: ${shard.id}`;
  }
  if (shard.voters.length === 0) {
    return `shard ${shard.id} has no voters`;
  }
  const unknownNode = replicas.find((id) => !nodes.has(id));
  if (unknownNode !== undefined) {
    return `shard ${shard.id} has a replica on ${unknownNode}, which is not in the map`;
  }
  if (new Set(replicas).size < replicas.length) {
    return `shard ${shard.id} has two replicas on one node: ${replicas.join(", ")}`;
  }
  if (!isCount(shard.weight, mapLimits.weight)) {
    return `weight of shard ${shard.id} must be 1 to ${mapLimits.weight}, not ${shard.weight}`;
  }
  if (shard.id === metaShard && shard.tokens.length > 0) {
    return "the meta shard owns no keys, so it has no tokens";
  }
  return null;
}

function wrongNamespaces({ shards, lastNamespaceId, featureLevel }: ClusterMap): string | null {
  const own = shards.filter(({ id, namespace }) => isNamespace(id) || namespace !== undefined);
  if (lastNamespaceId !== undefined && predates(featureLevel, "namespaces")) {
    return `namespaces need feature level ${ruleChanges.namespaces}, not ${featureLevel}`;
  }
  if (lastNamespaceId !== undefined && !isNamespace(lastNamespaceId)) {
    return `${lastNamespaceId} is not the id of a namespace`;
  }
  if (own.length > mapLimits.namespaces) {
    return `a cluster has at most ${mapLimits.namespaces} namespaces`;
  }
  const names = own.flatMap(({ namespace }) => namespace?.name ?? []);
  return (
    firstOf(own, (shard) => wrongNamespace(shard, lastNamespaceId ?? 0)) ??
    wrongOrder("namespace", names.sort())
  );
}

function wrongNamespace(shard: ShardRecord, lastId: number): string | null {
  const { id, namespace, tokens, retired, lastMove, bornOn } = shard;
  if (namespace === undefined || !isNamespace(id) || id > lastId) {
    return `shard ${id} must have both the id and the record of a namespace, or neither`;
  }
  const { name, quotaBytes, historyMs, isOpen } = namespace;
  if (tokens.length > 0 || retired === true || lastMove !== undefined) {
    return `shard ${id} is a namespace, so it never has arcs`;
  }
  if (!isCount(quotaBytes, Number.MAX_SAFE_INTEGER)) {
    return `the quota of shard ${id} must be a whole number from 1, not ${quotaBytes}`;
  }
  if (!Number.isSafeInteger(historyMs) || historyMs < 0) {
    return `the history of shard ${id} must be a whole number from 0, not ${historyMs}`;
  }
  return isOpen && bornOn !== undefined
    ? `shard ${id} is being born, so it is not open`
    : wrongNamespaceName(name);
}

function wrongReaders({ nodes, shards, featureLevel }: ClusterMap): string | null {
  return firstOf(nodes.filter(isReader), ({ id }) => {
    if (predates(featureLevel, "readers")) {
      return `${id} is a reader, which needs feature level ${ruleChanges.readers}, not ${featureLevel}`;
    }
    const shard = shards.find(({ voters }) => voters.includes(id));
    return shard === undefined ? null : `${id} is a reader and cannot vote in shard ${shard.id}`;
  });
}

function wrongLifecycle(shard: ShardRecord): string | null {
  const { id, lastMove, retired, bornOn, tokens } = shard;
  if (lastMove !== undefined && !isCount(lastMove, Number.MAX_SAFE_INTEGER)) {
    return `the last move of shard ${id} must be a whole number from 1, not ${lastMove}`;
  }
  if ((retired === true || bornOn !== undefined) && (tokens.length > 0 || id === metaShard)) {
    return `shard ${id} is in use, so it is neither retired nor being born`;
  }
  return bornOn !== undefined && shard.voters.length + shard.learners.length > 1
    ? `shard ${id} is being born, so it has one replica`
    : null;
}

function wrongTokens(shards: readonly ShardRecord[]): string | null {
  const count = shards.reduce((sum, shard) => sum + shard.tokens.length, 0);
  if (!isCount(count, mapLimits.tokens)) {
    return `a ring has 1 to ${mapLimits.tokens} tokens, not ${count}`;
  }
  const owners = new Map<number, number>();
  for (const shard of shards) {
    for (const [index, token] of shard.tokens.entries()) {
      if (!Number.isInteger(token) || token < 0 || token >= circle) {
        return `a token of shard ${shard.id} is not on the circle: ${token}`;
      }
      const owner = owners.get(token);
      if (owner !== undefined) {
        return `token ${token} belongs to shard ${owner} and to shard ${shard.id}`;
      }
      if (token < (shard.tokens[index - 1] ?? 0)) {
        return `tokens of shard ${shard.id} are not sorted`;
      }
      owners.set(token, shard.id);
    }
  }
  return null;
}

/**
 * Returns a sentence if `values` are not sorted or contain a duplicate, otherwise null. Lists must
 * be sorted so that equal maps have equal encodings.
 */
function wrongOrder(what: string, values: readonly (string | number)[]): string | null {
  for (const [index, value] of values.entries()) {
    const previous = values[index - 1];
    if (previous === value) {
      return `${what} ${value} is listed twice`;
    }
    if (previous !== undefined && previous > value) {
      return `${what}s are not sorted: ${previous} comes before ${value}`;
    }
  }
  return null;
}

function repeated(what: string, values: readonly string[]): string | null {
  const value = values.find((candidate, index) => values.indexOf(candidate) !== index);
  return value === undefined ? null : `two nodes have the ${what} ${value}`;
}

function firstOf<T>(list: readonly T[], check: (item: T) => string | null): string | null {
  for (const item of list) {
    const reason = check(item);
    if (reason !== null) {
      return reason;
    }
  }
  return null;
}
