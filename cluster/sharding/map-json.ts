import { assert } from "../assert.ts";
import { type FeatureLevel, firstFeatureLevel, newestFeatureLevel } from "../feature-level.ts";
import { isNodeId, NodeId, ShardId } from "../types.ts";
import type {
  ArchiverRecord,
  ClusterMap,
  MapResult,
  NodeRecord,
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
    const life = {
      lastMove,
      retired,
      bornOn,
      namespace: shard.namespace && inOrder(shard.namespace),
    };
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

function inOrder({ name, quotaBytes, historyMs, isOpen, hasLoad }: NamespaceRecord) {
  return { name, quotaBytes, historyMs, isOpen, hasLoad };
}

/** Caches the JSON of tokens, because they are most of a map, and rarely change. */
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
  const { version: _version, routing: _routing, ...map } = parseStoredMap(value, "map");
  return { ...map, featureLevel };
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

const parseNode = record<NodeRecord>("node", ["machine", "role"], {
  id: nodeId,
  peerAddress: string,
  httpAddress: string,
  zone: string,
  machine: string,
  instanceId: string,
  state: oneOf(["active", "draining", "dead"], (text) => `${text} is not a node state`),
  role: oneOf(["reader"], (text) => `${text} is not a role in a map`),
});

const parseNamespace = record<NamespaceRecord>("namespace", ["hasLoad"], {
  name: string,
  quotaBytes: number,
  historyMs: number,
  isOpen: boolean,
  hasLoad: flag,
});

const parseShard = record<ShardRecord>("shard", ["lastMove", "retired", "bornOn", "namespace"], {
  id: shardId,
  voters: listOf(nodeId),
  learners: listOf(nodeId),
  weight: number,
  tokens: listOf((token) => number(token, "token")),
  lastMove: number,
  retired: flag,
  bornOn: string,
  namespace: parseNamespace,
});

const parseArchiver = record<ArchiverRecord>("record of an archiver", [], {
  id: nodeId,
  keepMs: number,
  intervalMs: number,
  feedBytes: number,
  isEncrypted: boolean,
});

const parseStoredMap = record<ClusterMap & { version: number; routing: readonly never[] }>(
  "map",
  ["featureLevel", "lastShardId", "lastNamespaceId", "leaderZones", "archivers", "awaitsRestore"],
  {
    version: oneOf([formatVersion], (text) => `format version ${text} is not known`),
    epoch: number,
    clusterId: string,
    featureLevel: number,
    replicationFactor: number,
    tokensPerShard: number,
    nodes: listOf(parseNode),
    shards: listOf(parseShard),
    routing: listOf(oneOf([], () => noRoutingRules)),
    lastShardId: shardId,
    lastNamespaceId: shardId,
    leaderZones: listOf((zone) => string(zone, "zone")),
    awaitsRestore: flag,
    archivers: listOf(parseArchiver),
  },
);

/** Returns the value of the field `name`, or throws `Malformed`. */
type Parser<T> = (value: unknown, name: string) => T;

/** Parses an object that has exactly the fields of `parsers`, but may lack the `optional` ones. */
function record<T>(
  what: string,
  optional: readonly (keyof T)[],
  parsers: { readonly [Name in keyof T]-?: Parser<T[Name]> },
): Parser<T> {
  const names = Object.keys(parsers) as (keyof T & string)[];
  return (value) => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) {
      throw new Malformed(`a ${what} is an object`);
    }
    const fields = new Map<string, unknown>(Object.entries(value));
    const missing = names.find((name) => !fields.has(name) && !optional.includes(name));
    if (missing !== undefined) {
      throw new Malformed(`a ${what} lacks the field ${missing}`);
    }
    const unknown = [...fields.keys()].find((name) => !Object.hasOwn(parsers, name));
    if (unknown !== undefined) {
      throw new Malformed(`a ${what} has no field ${JSON.stringify(unknown)}`);
    }
    const present = names.filter((name) => fields.has(name));
    const parsed = present.map((name) => [name, parsers[name](fields.get(name), name)]);
    return Object.fromEntries(parsed) as T;
  };
}

function listOf<T>(parse: Parser<T>): Parser<readonly T[]> {
  return (value, name) => {
    if (!Array.isArray(value)) {
      throw new Malformed(`${name} is a list`);
    }
    return value.map((item) => parse(item, name));
  };
}

/** Accepts only these values. `refusal` receives any other value as JSON. */
function oneOf<const T>(allowed: readonly T[], refusal: (text: string) => string): Parser<T> {
  return (value) => {
    if (!allowed.includes(value as T)) {
      throw new Malformed(refusal(JSON.stringify(value)));
    }
    return value as T;
  };
}

function boolean(value: unknown, name: string): boolean {
  return oneOf([true, false], () => `${name} is true or false`)(value, name);
}

function flag(value: unknown, name: string): true {
  return oneOf([true], () => `${name} is true or absent`)(value, name);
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
