import type {
  ArchiverRecord,
  ClusterMap,
  MapChange,
  NodeRecord,
  ShardReplicas,
} from "../../cluster/sharding/cluster-map.ts";
import { machineOf } from "../../cluster/sharding/machines.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import type { NamespaceSettings } from "../../cluster/sharding/namespaces.ts";
import { isReader, roleOf } from "../../cluster/sharding/readers.ts";
import type { TokenOwner } from "../../cluster/sharding/tokens.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import { decodeWith, encodeWith } from "../codec/wire-codec.ts";
import type { AccessCommand } from "../access/access.ts";
import { accessChangeField, readAuthor, writeAuthor } from "../access/access-codec.ts";
import { type BackupCommand, backupChangeField } from "./backup-ledger.ts";
import { type ClosureCommand, closureField, type FoundGateCommand, gateFields } from "./closure.ts";
import {
  arcMoveField,
  reconfigurationField,
  nodeIdField,
  routingField,
  shardIdField,
} from "./reconfiguration-codec.ts";
import { lowestServedLevel } from "../../cluster/feature-level.ts";
import { readFeatureLevel } from "./record-codec.ts";
import { markCommandForm, type RestoreMarkCommand } from "./restore-commands.ts";
import type { IdempotencyKey } from "./commands.ts";
import type { TimePassedCommand } from "./time-commands.ts";
import { type BanCommand, recoveryField } from "./recovery.ts";

/** Lets the nodes serve a cluster of a lower level. It asks no peer, because none can be older. */
export const raiseToServedLevel = {
  type: "change",
  change: { type: "raiseFeatureLevel", featureLevel: lowestServedLevel },
  ifEpoch: null,
} as const satisfies MapCommand;

/** A command for the meta shard. It is an entry in the log of shard 0. */
export type MetaCommand =
  | MapCommand
  | BanCommand
  | AccessCommand
  | RestoreMarkCommand
  | ClosureCommand
  | FoundGateCommand
  | BackupCommand
  | KeyedMetaCommand
  | TimePassedCommand;

/**
 * One step of a request with an Idempotency-Key. If the key has a note, the result is that note.
 * Otherwise the shard applies `command`, and keeps a note in the same entry, unless the command
 * changes nothing. Without a command and a note, it only asks.
 */
export interface KeyedMetaCommand {
  readonly type: "keyed";
  readonly resource: Uint8Array;
  readonly idempotency: IdempotencyKey;
  readonly command: Exclude<MapCommand, { type: "found" }> | AccessCommand | null;
  /** Null stands for the encoded result of `command`. */
  readonly note: Uint8Array | null;
}

/** The result of a `KeyedMetaCommand`. */
export type KeyedOutcome =
  /** The key had no note. `outcome` is the encoded result of the inner command. */
  | { readonly type: "first"; readonly outcome: Uint8Array }
  | { readonly type: "repeated"; readonly note: Uint8Array }
  | { readonly type: "mismatch" }
  /** The client has used up its share of the space. */
  | { readonly type: "refused"; readonly retryAfterMs: number };

/** A change of the cluster map or of its reconfigurations. The result is a `MetaOutcome`. */
export type MapCommand =
  /**
   * Sets the first cluster map, with epoch 1. All founding nodes propose the same map, and only the
   * first proposal has an effect.
   */
  | { readonly type: "found"; readonly map: ClusterMap }
  /** Changes the current map. If `ifEpoch` is not null, the map must have this epoch. */
  | { readonly type: "change"; readonly change: MapChange; readonly ifEpoch: number | null }
  /**
   * Stores a new reconfiguration or its next step. If `change` is not null, also makes this change
   * to the map. Nothing happens unless `job.step` is the step of the stored one, and the map has
   * the epoch `ifEpoch`. So a repeated or late command has no effect.
   */
  | {
      readonly type: "job";
      readonly job: Reconfiguration;
      readonly change: MapChange | null;
      readonly ifEpoch: number;
    };

/** The result of a `MapCommand`. `epoch` is that of the map afterwards, or 0 without a map. */
export type MetaOutcome =
  | { readonly type: "changed"; readonly epoch: number }
  /**
   * The map did not have the epoch `ifEpoch`, or the stored reconfiguration has another step. Read
   * both again before the next attempt.
   */
  | { readonly type: "stale"; readonly epoch: number }
  | { readonly type: "refused"; readonly epoch: number; readonly reason: string };

const { list, struct, text, uint } = field;

const node = struct<Omit<NodeRecord, "role" | "machine">>({
  id: nodeIdField,
  peerAddress: text,
  httpAddress: text,
  zone: text,
  instanceId: text,
  state: field.oneOf("state of a node", ["active", "draining", "dead"]),
});

const reader = field.checked(node, (record): NodeRecord => ({ ...record, role: "reader" }));

const role = field.oneOf("role of a node", ["voter", "reader"]);

const nodeOnMachine = new Field<NodeRecord>(
  (writer, record) => {
    node.write(writer, record);
    role.write(writer, roleOf(record));
    text.write(writer, machineOf(record));
  },
  (bytes) => ({
    ...node.read(bytes),
    ...(role.read(bytes) === "reader" && { role: "reader" }),
    machine: text.read(bytes),
  }),
);

const replicas = { id: shardIdField, voters: list(nodeIdField), learners: list(nodeIdField) };

const settings = struct<NamespaceSettings>({ quotaBytes: uint, historyMs: uint });

const change = field.union<MapChange>("change of the map", {
  putNode: {
    code: 1,
    fields: { node },
    later: {
      code: 60,
      fields: { node: reader },
      isNeeded: (put) => isReader(put.node) || put.node.machine !== undefined,
      later: {
        code: 66,
        fields: { node: nodeOnMachine },
        isNeeded: (put) => put.node.machine !== undefined,
      },
    },
  },
  removeNode: { code: 2, fields: { id: nodeIdField } },
  setReplicas: { code: 3, fields: { replicas: list(struct<ShardReplicas>(replicas)) } },
  putShard: {
    code: 4,
    fields: {
      shard: struct<ShardReplicas & TokenOwner>({ ...replicas, weight: uint, tokens: list(uint) }),
    },
  },
  removeShard: { code: 5, fields: { id: shardIdField } },
  addShards: { code: 61, fields: { nodes: list(nodeIdField) } },
  moveArcs: { code: 62, fields: { move: arcMoveField } },
  addNamespace: { code: 63, fields: { name: text, settings, node: nodeIdField } },
  setNamespace: { code: 64, fields: { id: shardIdField, settings } },
  openNamespace: { code: 65, fields: { id: shardIdField } },
  noteLoad: { code: 68, fields: { id: shardIdField } },
  setRouting: { code: 6, fields: { routing: routingField } },
  setReplicationFactor: { code: 7, fields: { replicationFactor: uint } },
  setLeaderZones: { code: 67, fields: { zones: list(text) } },
  putArchiver: {
    code: 69,
    fields: {
      archiver: struct<ArchiverRecord>({
        ...{ id: nodeIdField, keepMs: uint, intervalMs: uint },
        ...{ feedBytes: uint, isEncrypted: field.bool },
      }),
    },
  },
  removeArchiver: { code: 70, fields: { id: nodeIdField } },
  raiseFeatureLevel: { code: 8, fields: { featureLevel: new Field(uint.write, readFeatureLevel) } },
});

const map = new Field<ClusterMap>(
  (writer, value) => writer.bytes(encodeMap(value)),
  (reader) => {
    const decoded = decodeMap(reader.bytes());
    return decoded.type === "refused" ? field.refuse("malformed", decoded.reason) : decoded.map;
  },
);

const accessCommand = new Field<AccessCommand>(
  (writer, command) => {
    writer.varuint(command.atMs);
    writeAuthor(writer, command.by);
    accessChangeField.write(writer, command.change);
    writer.string(command.id);
  },
  (reader) => {
    const atMs = reader.varuint();
    const rest = { by: readAuthor(reader), change: accessChangeField.read(reader) };
    // Early builds wrote no id. Their commands differ in time.
    const id = reader.remaining === 0 ? String(atMs) : reader.string();
    return { type: "access", id, atMs, ...rest };
  },
);

type Keyable = NonNullable<KeyedMetaCommand["command"]>;

const keyableForms: field.Forms<Keyable> = {
  change: { code: 2, fields: { ifEpoch: field.nullable, change } },
  job: {
    code: 3,
    fields: {
      ifEpoch: uint,
      change: field.optional(change),
      job: reconfigurationField,
    },
  },
  access: { code: 4, fields: accessCommand },
};

const commands = field.union<MetaCommand>("meta command", {
  ...keyableForms,
  found: { code: 1, fields: { map } },
  ban: { code: 12, fields: { ifEpoch: field.nullable, recovery: recoveryField } },
  keyed: {
    code: 30,
    fields: {
      resource: field.bytes,
      idempotency: struct<IdempotencyKey>({ key: text, fingerprint: text, client: text }),
      note: field.optional(field.bytes),
      command: field.optional(field.union<Keyable>("keyed meta command", keyableForms)),
    },
  },
  time_passed: { code: 31, fields: { clockMs: uint, elapsedMs: uint } },
  restore: markCommandForm,
  closure: { code: 21, fields: { closure: closureField } },
  found_gate: { code: 71, fields: gateFields },
  backup: { code: 5, fields: { ifStep: uint, change: backupChangeField } },
});

const outcomes = field.union<MetaOutcome>("meta outcome", {
  changed: { code: 0, fields: { epoch: uint } },
  stale: { code: 1, fields: { epoch: uint } },
  refused: { code: 2, fields: { epoch: uint, reason: text } },
});

const keyedOutcomes = field.union<KeyedOutcome>("keyed outcome", {
  first: { code: 0, fields: { outcome: field.bytes } },
  repeated: { code: 1, fields: { note: field.bytes } },
  mismatch: { code: 2, fields: {} },
  refused: { code: 3, fields: { retryAfterMs: uint } },
});

const keyedMessage = field.versioned("a keyed outcome", 1, keyedOutcomes);
const commandMessage = field.versioned("a meta command", 1, commands);
const outcomeMessage = field.versioned("a meta outcome", 1, outcomes);

/** Encodes a command, to be proposed to shard 0. */
export function encodeMetaCommand(command: MetaCommand): Uint8Array {
  return encodeWith(commandMessage.write, command);
}

/** Decodes a command. Throws CodecError if it is malformed, or if its map is not valid. */
export function decodeMetaCommand(bytes: Uint8Array): MetaCommand {
  return decodeWith(commandMessage.read, bytes);
}

/** Encodes the result of one command. */
export function encodeMetaOutcome(outcome: MetaOutcome): Uint8Array {
  return encodeWith(outcomeMessage.write, outcome);
}

/** Decodes the result of one command. Throws CodecError if `bytes` are not a result. */
export function decodeMetaOutcome(bytes: Uint8Array): MetaOutcome {
  return decodeWith(outcomeMessage.read, bytes);
}

/** Encodes the result of a `KeyedMetaCommand`. */
export function encodeKeyedOutcome(outcome: KeyedOutcome): Uint8Array {
  return encodeWith(keyedMessage.write, outcome);
}

/** Decodes such a result. Throws CodecError if `bytes` are none. */
export function decodeKeyedOutcome(bytes: Uint8Array): KeyedOutcome {
  return decodeWith(keyedMessage.read, bytes);
}
