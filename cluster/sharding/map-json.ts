import { assert } from "../assert.ts";
import { type FeatureLevel, firstFeatureLevel, newestFeatureLevel } from "../feature-level.ts";
import { isNodeId, NodeId, ShardId } from "../types.ts";
import type {
  ArchiverRecord,
  ClusterMap,
  MapResult,
  NodeRecord,
  NodeState,
  ShardRecord,
} from "./cluster-map.ts";
import { whatIsWrong } from "./map-check.ts";
import type { NamespaceRecord } from "./namespaces.ts";
import { noRoutingRules } from "./routing.ts";

/** Version of the format. Every encoded map contains it, and decoders refuse other versions. */
const formatVersion = 1;

/** Carries the reason of a failure from the nested parsers to `decodeMap`, which catches it. */
class Malformed extends Error {}

/**
 * Encodes a map as canonical JSON: fixed order of fields, sorted lists, no white space. Equal maps
 * have equal bytes in all releases. Older decoders refuse unknown fields, so a new field must be
 * omitted below the feature level that introduces it.
 */
export function encodeMap(map: ClusterMap): Uint8Array {
  const { epoch, clusterId, replicationFactor, tokensPerShard } = map;
  const nodes = map.nodes.map((node) => {
    const { id, peerAddress, httpAddress, zone, machine, instanceId, state, role } = node;
    return { id, peerAddress, httpAddress, zone, machine, instanceId, state, role };
  });
  const shards = map.shards.map((shard) => {
    const { id, voters, learners, weight, lastMove, retired, bornOn } = shard;
    const life = { lastMove, retired, bornOn, namespace: inOrder(shard.namespace) };
    const start = JSON.stringify({ id, voters, learners, weight, ...life });
    return `${start.slice(0, -1)},"tokens":${tokensJson(shard.tokens)}}`;
  });
  const head = {
    version: formatVersion,
    // Level 1 is omitted, because nodes that understand only level 1 refuse the field.
    featureLevel: map.featureLevel === firstFeatureLevel ? undefined : map.featureLevel,
    epoch,
    clusterId,
    replicationFactor,
    tokensPerShard,
    lastShardId: map.lastShardId,
    lastNamespaceId: map.lastNamespaceId,
    leaderZones: map.leaderZones,
    awaitsRestore: map.awaitsRestore,
    archivers: map.archivers?.map(({ id, keepMs, intervalMs, feedBytes, isEncrypted }) => {
      return { id, keepMs, intervalMs, feedBytes, isEncrypted };
    }),
  };
  const start = JSON.stringify({ ...head, nodes }).slice(0, -1);
  const text = `${start},"shards":[${shards.join()}],"routing":[]}`;
  return new TextEncoder().encode(text);
}

function inOrder(namespace: NamespaceRecord | undefined): NamespaceRecord | undefined {
  if (namespace === undefined) {
    return undefined;
  }
  const { name, quotaBytes, historyMs, isOpen, hasLoad } = namespace;
  return { name, quotaBytes, historyMs, isOpen, hasLoad };
}

/**
 * Cache for the JSON of each list of tokens. Tokens are the largest part of a map, and most changes
 * leave them as they are.
 */
const tokenTexts = new WeakMap<readonly number[], string>();

function tokensJson(tokens: readonly number[]): string {
  const text = tokenTexts.get(tokens) ?? JSON.stringify(tokens);
  tokenTexts.set(tokens, text);
  return text;
}

/** Decodes and checks a map. Refuses a map with unknown or missing fields. Never throws. */
export function decodeMap(bytes: Uint8Array): MapResult {
  try {
    const map = parseMap(parseJson(bytes));
    const reason = whatIsWrong(map);
    return reason === null ? { type: "ok", map } : { type: "refused", reason };
  } catch (error) {
    assert(error instanceof Malformed, `parsing a map threw ${String(error)}`);
    return { type: "refused", reason: `not a cluster map: ${error.message}` };
  }
}

function parseJson(bytes: Uint8Array): unknown {
  try {
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes));
  } catch (cause) {
    throw new Malformed("the bytes are not JSON", { cause });
  }
}

function parseMap(value: unknown): ClusterMap {
  const featureLevel = parseFeatureLevel(value);
  const names = [
    "version",
    ...(featureLevel === firstFeatureLevel ? [] : ["featureLevel"]),
    "epoch",
    "clusterId",
    "replicationFactor",
    "tokensPerShard",
    "nodes",
    "shards",
    "routing",
  ];
  const optional = ["lastShardId", "lastNamespaceId", "leaderZones", "archivers", "awaitsRestore"];
  const fields = record(value, "map", names, optional);
  if (fields.get("version") !== formatVersion) {
    throw new Malformed(`format version ${JSON.stringify(fields.get("version"))} is not known`);
  }
  if (list(fields.get("routing"), "routing").length > 0) {
    throw new Malformed(noRoutingRules);
  }
  if (fields.has("awaitsRestore") && fields.get("awaitsRestore") !== true) {
    throw new Malformed("awaitsRestore is true or absent");
  }
  return {
    epoch: number(fields.get("epoch"), "epoch"),
    clusterId: string(fields.get("clusterId"), "clusterId"),
    featureLevel,
    replicationFactor: number(fields.get("replicationFactor"), "replicationFactor"),
    tokensPerShard: number(fields.get("tokensPerShard"), "tokensPerShard"),
    nodes: list(fields.get("nodes"), "nodes").map(parseNode),
    shards: list(fields.get("shards"), "shards").map(parseShard),
    ...(fields.has("lastShardId") && { lastShardId: shardId(fields.get("lastShardId")) }),
    ...(fields.has("lastNamespaceId") && {
      lastNamespaceId: shardId(fields.get("lastNamespaceId")),
    }),
    ...(fields.has("leaderZones") && {
      leaderZones: list(fields.get("leaderZones"), "leaderZones").map((it) => string(it, "zone")),
    }),
    ...(fields.has("awaitsRestore") && { awaitsRestore: true }),
    ...(fields.has("archivers") && {
      archivers: list(fields.get("archivers"), "archivers").map(parseArchiver),
    }),
  };
}

function parseArchiver(value: unknown): ArchiverRecord {
  const names = ["id", "keepMs", "intervalMs", "feedBytes", "isEncrypted"];
  const fields = record(value, "record of an archiver", names);
  const isEncrypted = fields.get("isEncrypted");
  if (typeof isEncrypted !== "boolean") {
    throw new Malformed("isEncrypted is true or false");
  }
  return {
    id: nodeId(fields.get("id")),
    keepMs: number(fields.get("keepMs"), "keepMs"),
    intervalMs: number(fields.get("intervalMs"), "intervalMs"),
    feedBytes: number(fields.get("feedBytes"), "feedBytes"),
    isEncrypted,
  };
}

/**
 * Returns the feature level of an encoded map. Called before the other fields are parsed: a map of
 * a level that is too new is refused for its level, not for fields that are unknown here.
 */
function parseFeatureLevel(value: unknown): FeatureLevel {
  if (!(value instanceof Object) || !("featureLevel" in value)) {
    return firstFeatureLevel;
  }
  const level = number(value.featureLevel, "featureLevel");
  if (!Number.isInteger(level) || level <= firstFeatureLevel) {
    throw new Malformed(`${level} is not a valid feature level in a map`);
  }
  if (level > newestFeatureLevel) {
    throw new Malformed(
      `it has feature level ${level} and this program understands levels up to ${newestFeatureLevel}`,
    );
  }
  return level;
}

function parseNode(value: unknown): NodeRecord {
  const names = ["id", "peerAddress", "httpAddress", "zone", "instanceId", "state"];
  const fields = record(value, "node", names, ["role", "machine"]);
  const hasRole = fields.has("role");
  if (hasRole && fields.get("role") !== "reader") {
    throw new Malformed(`${JSON.stringify(fields.get("role"))} is not a role in a map`);
  }
  return {
    id: nodeId(fields.get("id")),
    peerAddress: string(fields.get("peerAddress"), "peerAddress"),
    httpAddress: string(fields.get("httpAddress"), "httpAddress"),
    zone: string(fields.get("zone"), "zone"),
    ...(fields.has("machine") && { machine: string(fields.get("machine"), "machine") }),
    instanceId: string(fields.get("instanceId"), "instanceId"),
    state: nodeState(fields.get("state")),
    ...(hasRole ? { role: "reader" } : {}),
  };
}

function nodeState(value: unknown): NodeState {
  if (value === "active" || value === "draining" || value === "dead") {
    return value;
  }
  throw new Malformed(`${JSON.stringify(value)} is not a node state`);
}

function parseShard(value: unknown): ShardRecord {
  const names = ["id", "voters", "learners", "weight", "tokens"];
  const fields = record(value, "shard", names, ["lastMove", "retired", "bornOn", "namespace"]);
  if (fields.has("retired") && fields.get("retired") !== true) {
    throw new Malformed("retired is true or absent");
  }
  return {
    id: shardId(fields.get("id")),
    voters: list(fields.get("voters"), "voters").map(nodeId),
    learners: list(fields.get("learners"), "learners").map(nodeId),
    weight: number(fields.get("weight"), "weight"),
    tokens: list(fields.get("tokens"), "tokens").map((token) => number(token, "token")),
    ...(fields.has("lastMove") && { lastMove: number(fields.get("lastMove"), "lastMove") }),
    ...(fields.has("retired") && { retired: true }),
    ...(fields.has("bornOn") && { bornOn: string(fields.get("bornOn"), "bornOn") }),
    ...(fields.has("namespace") && { namespace: parseNamespace(fields.get("namespace")) }),
  };
}

function parseNamespace(value: unknown): NamespaceRecord {
  const names = ["name", "quotaBytes", "historyMs", "isOpen"];
  const fields = record(value, "namespace", names, ["hasLoad"]);
  if (fields.has("hasLoad") && fields.get("hasLoad") !== true) {
    throw new Malformed("hasLoad is true or absent");
  }
  const isOpen = fields.get("isOpen");
  if (typeof isOpen !== "boolean") {
    throw new Malformed("isOpen is true or false");
  }
  return {
    name: string(fields.get("name"), "name"),
    quotaBytes: number(fields.get("quotaBytes"), "quotaBytes"),
    historyMs: number(fields.get("historyMs"), "historyMs"),
    isOpen,
    ...(fields.has("hasLoad") && { hasLoad: true }),
  };
}

/** Returns the fields of an object. Throws unless it has `names`, and otherwise only `optional`. */
function record(
  value: unknown,
  what: string,
  names: readonly string[],
  optional: readonly string[] = [],
): ReadonlyMap<string, unknown> {
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    throw new Malformed(`a ${what} is an object`);
  }
  const fields = new Map<string, unknown>(Object.entries(value));
  const missing = names.find((name) => !fields.has(name));
  if (missing !== undefined) {
    throw new Malformed(`a ${what} lacks the field ${missing}`);
  }
  const unknown = [...fields.keys()].find(
    (name) => !names.includes(name) && !optional.includes(name),
  );
  if (unknown !== undefined) {
    throw new Malformed(`a ${what} has no field ${JSON.stringify(unknown)}`);
  }
  return fields;
}

function list(value: unknown, what: string): readonly unknown[] {
  if (!Array.isArray(value)) {
    throw new Malformed(`${what} is a list`);
  }
  return value;
}

function string(value: unknown, what: string): string {
  if (typeof value !== "string") {
    throw new Malformed(`${what} is a string`);
  }
  return value;
}

function number(value: unknown, what: string): number {
  if (typeof value !== "number") {
    throw new Malformed(`${what} is a number`);
  }
  return value;
}

function nodeId(value: unknown): NodeId {
  const id = string(value, "node id");
  if (!isNodeId(id)) {
    throw new Malformed(`node id is malformed: ${JSON.stringify(id)}`);
  }
  return NodeId(id);
}

function shardId(value: unknown): ShardId {
  const id = number(value, "shard id");
  if (!Number.isInteger(id) || id < 0 || id >= 2 ** 31) {
    throw new Malformed(`shard id out of range: ${id}`);
  }
  return ShardId(id);
}
