import * as fc from "fast-check";
import { firstFeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import { changeMap } from "../../cluster/sharding/map-change.ts";
import type { MapChange } from "../../cluster/sharding/cluster-map.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import type { RoutingRule } from "../../cluster/sharding/routing.ts";
import type { EntryType } from "../../cluster/types.ts";
import { LogIndex, ShardId } from "../../cluster/types.ts";
import {
  type AppliedRecord,
  decodeAppliedRecord,
  encodeAppliedRecord,
} from "../../storage/log/applied-record.ts";
import { crc32c, sealBytes, sealRecord } from "../../storage/disk/checksum.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../storage/commands/command-codec.ts";
import { decodeEntryPayload, encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import {
  decodeJournalRecord,
  encodeJournalRecord,
  type LogChange,
} from "../../storage/log/journal.ts";
import { appliedKey, journalKey } from "../../storage/disk/keys.ts";
import {
  type AccessChange,
  type AccessOutcome,
  accessRefusals,
  permissions,
} from "../../storage/access/access.ts";
import { decodeAccessOutcome, encodeAccessOutcome } from "../../storage/access/access-codec.ts";
import {
  decodeMetaCommand,
  decodeMetaOutcome,
  encodeMetaCommand,
  encodeMetaOutcome,
  type MetaCommand,
  type MetaOutcome,
} from "../../storage/commands/meta-commands.ts";
import { decodeOutcome, encodeOutcome } from "../../storage/commands/outcome-codec.ts";
import {
  decodeQuery,
  decodeQueryResult,
  encodeQuery,
  encodeQueryResult,
} from "../../storage/commands/query-codec.ts";
import {
  decodeHead,
  decodeTrailer,
  encodeHead,
  encodeTrailer,
} from "../../storage/snapshot/format.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import {
  decodeNodeReport,
  encodeNodeReport,
  type GroupReport,
} from "../../server/control/reconfiguration/replicas/node-report.ts";
import { change, found, node, nodesArbitrary } from "../support/maps.ts";
import { anyEnvelope, anyOutcome, anyQuery, anyQueryResult } from "./arc-arbitraries.ts";
import { anyPayload } from "../support/arbitraries.ts";
import {
  anyBytes,
  anyConfiguration,
  anyCount,
  anyGeneration,
  anyHead,
  anyIndex,
  anyNodeId,
  anyNullableCount,
  anyRevision,
  anyShard,
  anyTerm,
  anyText,
} from "./arbitraries.ts";
import { decoder, refused } from "./fuzz.ts";

const shard = ShardId(7);
const isCodecError = (error: unknown): boolean => error instanceof CodecError;
const isStoreFailure = (error: unknown): boolean => error instanceof StoreFailure;

const anyMap = nodesArbitrary(5).map((nodes) =>
  change(
    found({ shardCount: 2, tokensPerShard: 2 }),
    ...nodes.map((each) => ({ type: "putNode", node: each }) as const),
  ),
);

const replicas = {
  id: anyShard,
  voters: fc.array(anyNodeId, { maxLength: 4 }),
  learners: fc.array(anyNodeId, { maxLength: 2 }),
};
const rule: fc.Arbitrary<RoutingRule> = fc.oneof(
  fc.record({ type: fc.constant("hash" as const), prefix: anyText }),
  fc.record({ type: fc.constant("segments" as const), prefix: anyText, count: anyCount }),
  fc.record({ type: fc.constant("shard" as const), prefix: anyText, shard: anyShard }),
);
const mapChange: fc.Arbitrary<MapChange> = fc.oneof(
  fc.record({
    type: fc.constant("putNode" as const),
    node: fc.constantFrom(node(1, "a"), node(9, "z", "draining"), node(4, "", "dead")),
  }),
  fc.record({ type: fc.constant("removeNode" as const), id: anyNodeId }),
  fc.record({
    type: fc.constant("setReplicas" as const),
    replicas: fc.array(fc.record(replicas), { maxLength: 3 }),
  }),
  fc.record({
    type: fc.constant("putShard" as const),
    shard: fc.record({ ...replicas, weight: anyCount, tokens: fc.array(anyCount) }),
  }),
  fc.record({ type: fc.constant("removeShard" as const), id: anyShard }),
  fc.record({
    type: fc.constant("setRouting" as const),
    routing: fc.array(rule, { maxLength: 3 }),
  }),
  fc.record({ type: fc.constant("setLeaderZones" as const), zones: fc.array(anyText) }),
  fc.record({
    type: fc.constant("putArchiver" as const),
    archiver: fc.record({
      ...{ id: anyNodeId, keepMs: anyCount, intervalMs: anyCount },
      ...{ feedBytes: anyCount, isEncrypted: fc.boolean() },
    }),
  }),
  fc.record({ type: fc.constant("setReplicationFactor" as const), replicationFactor: anyCount }),
  fc.record({
    type: fc.constant("raiseFeatureLevel" as const),
    featureLevel: fc.integer({ min: firstFeatureLevel + 1, max: newestFeatureLevel }),
  }),
);
const waiting = fc.option(anyText);
const anyJob: fc.Arbitrary<Reconfiguration> = fc.record({
  id: anyCount,
  kind: fc.constantFrom("drain" as const, "remove" as const, "replace" as const),
  node: fc.option(anyNodeId),
  state: fc.constantFrom("running" as const, "cancelling" as const, "done" as const),
  step: anyCount,
  waiting,
  moves: fc.array(
    fc.record({
      shard: anyShard,
      from: fc.array(anyNodeId, { maxLength: 2 }),
      to: fc.array(anyNodeId, { maxLength: 2 }),
      state: fc.constantFrom("planned" as const, "moving" as const, "dropped" as const),
      waiting,
    }),
    { maxLength: 3 },
  ),
});
const anyAccessChange: fc.Arbitrary<AccessChange> = fc.oneof(
  fc.record({
    type: fc.constant("put_user" as const),
    name: anyText,
    roles: fc.array(anyText, { maxLength: 3 }),
  }),
  fc.record({
    type: fc.constantFrom("delete_user" as const, "delete_role" as const),
    name: anyText,
  }),
  fc.record({
    type: fc.constant("create_token" as const),
    user: anyText,
    hash: fc.uint8Array({ minLength: 32, maxLength: 32 }),
    expiresAtMs: anyNullableCount,
  }),
  fc.record({
    type: fc.constantFrom("delete_token" as const, "delete_login" as const),
    user: anyText,
    id: anyCount,
  }),
  fc.record({
    type: fc.constant("add_login" as const),
    user: anyText,
    issuer: anyText,
    claims: fc.array(fc.record({ name: anyText, value: anyText }), { maxLength: 3 }),
  }),
  fc.record({
    type: fc.constant("set_limit" as const),
    user: anyText,
    operations: anyNullableCount,
    bytes: anyNullableCount,
  }),
  fc.record({
    type: fc.constant("put_role" as const),
    name: anyText,
    grants: fc.array(fc.record({ prefix: anyBytes, permissions: fc.subarray([...permissions]) }), {
      maxLength: 3,
    }),
  }),
);
const anyMetaCommand: fc.Arbitrary<MetaCommand> = fc.oneof(
  fc.record({ type: fc.constant("found" as const), map: anyMap }),
  fc.record({
    type: fc.constant("change" as const),
    change: mapChange,
    ifEpoch: fc.option(fc.nat()),
  }),
  fc.record({
    type: fc.constant("job" as const),
    job: anyJob,
    change: fc.option(mapChange),
    ifEpoch: anyCount,
  }),
  fc.record({
    type: fc.constant("access" as const),
    id: anyText,
    change: anyAccessChange,
    by: fc.oneof(
      fc.record({ kind: fc.constant("user" as const), name: anyText }),
      fc.record({ kind: fc.constantFrom("open" as const, "bootstrap" as const, "node" as const) }),
    ),
    atMs: anyCount,
  }),
);
const anyAccessOutcome: fc.Arbitrary<AccessOutcome> = fc.oneof(
  fc.record({
    type: fc.constant("changed" as const),
    epoch: anyCount,
    created: fc.boolean(),
    tokenId: anyNullableCount,
  }),
  fc.record({
    type: fc.constant("refused" as const),
    epoch: anyCount,
    code: fc.constantFrom(...accessRefusals),
    reason: anyText,
  }),
);
const anyMetaOutcome: fc.Arbitrary<MetaOutcome> = fc.oneof(
  fc.record({ type: fc.constantFrom("changed" as const, "stale" as const), epoch: anyCount }),
  fc.record({ type: fc.constant("refused" as const), epoch: anyCount, reason: anyText }),
);

const nodeIds = fc.array(anyNodeId, { maxLength: 3 });
const anyGroup: fc.Arbitrary<GroupReport> = fc.record({
  shard: anyShard,
  term: anyCount,
  commitIndex: anyIndex,
  isJoint: fc.boolean(),
  voters: nodeIds,
  learners: nodeIds,
  alive: nodeIds,
  following: nodeIds,
  cost: anyCount,
});

/** Decoders of messages: data in log entries and in requests between nodes. */
const messages = [
  decoder({
    name: "a command",
    any: anyEnvelope,
    encode: encodeCommandEnvelope,
    decode: decodeCommandEnvelope,
    isTyped: isCodecError,
  }),
  decoder({
    name: "the groups of a node",
    any: fc.record({
      epoch: anyCount,
      held: fc.array(anyShard, { maxLength: 3 }),
      led: fc.array(anyGroup, { maxLength: 2 }),
      copies: fc.array(fc.record({ shard: anyShard, to: anyNodeId }), { maxLength: 2 }),
      needed: fc.array(anyShard, { maxLength: 2 }),
    }),
    encode: encodeNodeReport,
    decode: decodeNodeReport,
    isTyped: isCodecError,
  }),
  decoder({
    name: "an outcome",
    any: anyOutcome,
    encode: encodeOutcome,
    decode: decodeOutcome,
    isTyped: isCodecError,
  }),
  decoder({
    name: "a query",
    any: anyQuery,
    encode: encodeQuery,
    decode: decodeQuery,
    isTyped: isCodecError,
  }),
  decoder({
    name: "an answer to a query",
    any: anyQueryResult,
    encode: encodeQueryResult,
    decode: decodeQueryResult,
    isTyped: isCodecError,
  }),
  decoder({
    name: "the payload of an entry",
    any: anyPayload,
    encode: ({ floor, commands, stamp, time }) => encodeEntryPayload(floor, commands, stamp, time),
    decode: decodeEntryPayload,
    isTyped: isCodecError,
  }),
  decoder({
    name: "a meta command, which can also be carried out",
    any: anyMetaCommand,
    encode: encodeMetaCommand,
    decode: (bytes) => {
      const command = decodeMetaCommand(bytes);
      if (command.type === "change") {
        changeMap(found({ shardCount: 2, tokensPerShard: 2 }), command.change);
      }
      return command;
    },
    isTyped: isCodecError,
  }),
  decoder({
    name: "a meta outcome",
    any: anyMetaOutcome,
    encode: encodeMetaOutcome,
    decode: decodeMetaOutcome,
    isTyped: isCodecError,
  }),
  decoder({
    name: "the result of a change of users",
    any: anyAccessOutcome,
    encode: encodeAccessOutcome,
    decode: decodeAccessOutcome,
    isTyped: isCodecError,
  }),
  decoder({
    name: "a cluster map",
    any: anyMap,
    encode: encodeMap,
    decode: (bytes) => {
      const result = decodeMap(bytes);
      return result.type === "ok" ? result.map : refused;
    },
  }),
];

/** Random lists of consecutive log entries. */
const anyEntries = fc
  .tuple(
    fc.nat(2 ** 40),
    fc.array(
      fc.record({
        term: anyTerm,
        type: fc.constantFrom<EntryType>("command", "noop", "config"),
        payload: anyBytes,
      }),
      { maxLength: 3 },
    ),
  )
  .map(([first, list]) => list.map((each, at) => ({ ...each, index: LogIndex(first + at) })));
const anyLogChange: fc.Arbitrary<LogChange> = fc.record({
  head: anyHead,
  isReset: fc.boolean(),
  appended: anyEntries,
  repeated: anyEntries,
});
const anyTurn = fc
  .array(fc.tuple(anyShard, fc.option(anyLogChange)), { maxLength: 4 })
  .map((changes) => new Map(changes));
const turnKey = journalKey(8);

/** Returns a journal record with a valid checksum. It has one change, whose content is `bytes`. */
function recordAround(bytes: Uint8Array): Buffer {
  const contents = Buffer.alloc(12 + 1 + 4 + 4);
  contents.writeUInt32BE(shard, 0);
  contents.writeUInt32BE(bytes.length, 4);
  contents.writeUInt32BE(crc32c(bytes), 8);
  contents.writeUInt8(1, 12);
  contents.writeUInt32BE(1, 13);
  contents.writeUInt32BE(crc32c(contents, crc32c(turnKey), 0, 17), 17);
  return Buffer.concat([bytes, contents]);
}
const anyApplied: fc.Arbitrary<AppliedRecord> = fc.record({
  generation: anyGeneration,
  index: anyIndex,
  term: anyTerm,
  revision: anyRevision,
  configuration: anyConfiguration,
  extra: anyBytes,
});

/**
 * Decoders of records in the store. Every record has a checksum, so random damage is always
 * detected. The decoders with "valid checksum" in their name compute a new checksum after the
 * damage, to simulate a program that has written invalid data.
 */
const records = [
  decoder({
    name: "a turn of the journal",
    any: anyTurn,
    encode: (turn) => Buffer.from(encodeJournalRecord(turnKey, turn)),
    decode: (bytes) => decodeJournalRecord(turnKey, bytes) ?? refused,
  }),
  decoder({
    name: "a change of a log with a valid checksum",
    any: anyLogChange,
    encode: (change) => {
      const record = encodeJournalRecord(turnKey, new Map([[shard, change]]));
      return Buffer.from(record.subarray(0, -21));
    },
    decode: (bytes) => {
      const change = decodeJournalRecord(turnKey, recordAround(bytes))?.get(shard);
      return change === "damaged" ? refused : change;
    },
  }),
  decoder({
    name: "an applied record",
    any: anyApplied,
    encode: (record) => encodeAppliedRecord(shard, record),
    decode: (bytes) => decodeAppliedRecord(shard, bytes),
    isTyped: isStoreFailure,
  }),
  decoder({
    name: "an applied record with a valid checksum",
    any: anyApplied,
    encode: (record) => encodeAppliedRecord(shard, record).subarray(0, -sealBytes),
    decode: (bytes) => decodeAppliedRecord(shard, sealRecord(appliedKey(shard), bytes)),
    isTyped: isStoreFailure,
  }),
  decoder({
    name: "the header of a snapshot",
    any: fc.record({
      shard: anyShard,
      state: anyApplied.map(({ generation: _, ...state }) => state),
    }),
    encode: encodeHead,
    decode: decodeHead,
    isTyped: isStoreFailure,
  }),
  decoder({
    name: "the trailer of a snapshot",
    any: fc.record({ records: anyCount }),
    encode: encodeTrailer,
    decode: decodeTrailer,
    isTyped: isStoreFailure,
  }),
];

/** Decoders of storage/. */
export const storageDecoders = [...messages, ...records];
