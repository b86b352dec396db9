import type { MethodDefinition } from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { firstFeatureLevel } from "../feature-level.ts";
import type { TermStart } from "../multiraft/interfaces/term-history.ts";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
  FoundingProposal,
  Watermark,
  RecordedInstance,
  SnapshotHeader,
} from "../multiraft/interfaces/transport.ts";
import { type NodeId, ShardId } from "../types.ts";
import { toSnapshot, type WireSnapshot } from "./message-codec.ts";
import {
  protoPath,
  required,
  toBytes,
  toNodeId,
  toNumber,
  WireError,
  wireType,
  type Decoded,
  type Uint64,
} from "./wire.ts";

/** Handshake of a Stream or Snapshot call: who is calling, and which node it wants to reach. */
export interface Open {
  readonly hello: Hello;
  readonly target: string;
}

/** One message of a Snapshot call. */
export type SnapshotPart =
  | { readonly type: "header"; readonly header: SnapshotHeader }
  | { readonly type: "data"; readonly data: Uint8Array }
  | { readonly type: "end" };

/** Answer to a complete Snapshot call. */
export interface SnapshotResult {
  /** Number of bytes that the receiver has of the snapshot. */
  readonly bytes: number;
}

type TextsByNode = Readonly<Record<string, string>>;

interface WireIdentity extends Decoded<
  Omit<Hello, "founders" | "featureLevel" | "role" | "rewinds" | "seen">
> {
  readonly rewinds: Uint64;
  readonly seen: Decoded<Watermark> | null;
  readonly machine: string;
  readonly role: string;
  readonly founders: TextsByNode;
  readonly featureLevel: number;
}

interface WireHelloRequest {
  readonly identity: WireIdentity | null;
  readonly proposal: Decoded<FoundingProposal> | null;
  readonly replaces: string | null;
  readonly join: number;
  readonly abandons: string | null;
  readonly checkedBytes: WireIdentity["incarnation"];
  readonly promise: Uint64;
}

interface WireHelloResponse {
  readonly completeShards: { readonly shards: readonly number[] } | null;
  readonly identity: WireIdentity | null;
  readonly accepted: Decoded<FoundingProposal> | null;
  readonly objection: string | null;
  readonly record: (Omit<RecordedInstance, "epoch"> & { epoch: Uint64; instanceId: string }) | null;
  readonly members: TextsByNode;
  readonly recordedAs: string | null;
  readonly leftBehind: readonly string[];
  readonly map: Uint8Array;
  readonly copy: Uint8Array;
}

interface WireSnapshotHeader extends Record<"term" | "epoch" | "offset", Uint64> {
  readonly shard: ShardId;
  readonly snapshot: WireSnapshot | null;
  readonly asksOffset: boolean;
  readonly termStarts: readonly Decoded<TermStart>[];
}

interface WireChunk {
  readonly part: SnapshotPart["type"] | undefined;
  readonly header: WireSnapshotHeader | null;
  readonly data: Uint8Array;
}

const openType = wireType<{ identity: WireIdentity | null; target: string }>("Open");
const helloRequestType = wireType<WireHelloRequest>("HelloRequest");
const helloResponseType = wireType<WireHelloResponse>("HelloResponse");
const chunkType = wireType<WireChunk>("SnapshotChunk");
const resultType = wireType<{ bytes: Uint64 }>("SnapshotResult");

const service = loadSync(protoPath)["flotilla.peer.v1.Peer"] as unknown as Record<
  "Hello" | "Stream" | "Snapshot",
  MethodDefinition<object, object>
>;

/**
 * The three calls of service Peer. Stream transfers plain bytes here: its sender must know the size
 * of a frame, and its receiver answers an invalid frame with a goodbye. See frame-codec.ts.
 */
export const peerMethods = {
  hello: {
    ...service.Hello,
    requestSerialize: (request) => helloRequestType.encode(fromHelloRequest(request)),
    requestDeserialize: (bytes) => toHelloRequest(helloRequestType.decode(bytes)),
    responseSerialize: (response) => helloResponseType.encode(fromHelloResponse(response)),
    responseDeserialize: (bytes) => toHelloResponse(helloResponseType.decode(bytes)),
  } satisfies MethodDefinition<HelloRequest, HelloResponse>,
  stream: {
    ...service.Stream,
    requestSerialize: sameBytes,
    requestDeserialize: sameBytes,
    responseSerialize: sameBytes,
    responseDeserialize: sameBytes,
  } satisfies MethodDefinition<Buffer, Buffer>,
  snapshot: {
    ...service.Snapshot,
    requestSerialize: (part) => chunkType.encode(part.type === "end" ? { end: {} } : part),
    requestDeserialize: (bytes) => toSnapshotPart(chunkType.decode(bytes)),
    responseSerialize: (result) => resultType.encode(result),
    responseDeserialize: (bytes) => ({ bytes: toNumber(resultType.decode(bytes).bytes) }),
  } satisfies MethodDefinition<SnapshotPart, SnapshotResult>,
};

/** Encodes an `Open` for the metadata of a call. */
export function encodeOpen(open: Open): Buffer {
  return openType.encode({ identity: fromHello(open.hello), target: open.target });
}

/**
 * Decodes an `Open` from the metadata of a call.
 *
 * @throws WireError if `bytes` are not valid
 */
export function decodeOpen(bytes: Buffer): Open {
  const { identity, target } = openType.decode(bytes);
  return { hello: toHello(identity), target: toText(target) };
}

function sameBytes(bytes: Buffer): Buffer {
  return bytes;
}

function fromHello(hello: Hello): object {
  return { ...hello, founders: Object.fromEntries(hello.founders) };
}

function toHello(identity: WireIdentity | null): Hello {
  const wire = required(identity, "a message has no identity");
  if (wire.instanceId === "") {
    throw new WireError("an identity has no instance id");
  }
  const rewinds = toNumber(wire.rewinds);
  return {
    nodeId: toNodeId(wire.nodeId),
    instanceId: toText(wire.instanceId),
    clusterId: wire.clusterId && toText(wire.clusterId),
    founders: toTextsByNode(wire.founders),
    incarnation: toNumber(wire.incarnation),
    peerAddress: toText(wire.peerAddress),
    httpAddress: toText(wire.httpAddress),
    // A peer that names no level has the first one.
    featureLevel: Math.max(firstFeatureLevel, wire.featureLevel),
    zone: toText(wire.zone),
    ...(wire.machine === "" ? {} : { machine: toText(wire.machine) }),
    recordedEpoch: toNumber(wire.recordedEpoch),
    loyaltyMs: toNumber(wire.loyaltyMs),
    ...(wire.role === "voter" || wire.role === "reader" ? { role: wire.role } : {}),
    ...(rewinds > 0 && { rewinds }),
    ...(wire.seen !== null && { seen: toWatermark(wire.seen) }),
    ...(wire.isOldCopy === true && { isOldCopy: true }),
  };
}

function toWatermark(wire: Decoded<Watermark>): Watermark {
  return {
    instanceId: toText(wire.instanceId),
    rewinds: toNumber(wire.rewinds),
    incarnation: toNumber(wire.incarnation),
    turn: toNumber(wire.turn),
  };
}

/** Values of `HelloRequest.joins`, by their number in the protocol. Readers use the last two. */
const joins: readonly HelloRequest["joins"][] = [null, "named", "unnamed", "named", "unnamed"];

function fromHelloRequest(request: HelloRequest): object {
  const { hello, joins: how } = request;
  const join = hello.role === "reader" ? joins.lastIndexOf(how) : joins.indexOf(how);
  return { ...request, identity: fromHello(hello), join };
}

function toHelloRequest(wire: WireHelloRequest): HelloRequest {
  const checkedBytes = toNumber(wire.checkedBytes);
  const promise = toNumber(wire.promise);
  return {
    hello: toHello(wire.identity),
    proposal: wire.proposal && toProposal(wire.proposal),
    replaces: wire.replaces && toText(wire.replaces),
    joins: joins[wire.join] ?? null,
    ...(wire.abandons ? { abandons: toText(wire.abandons) } : {}),
    ...(checkedBytes > 0 ? { checkedBytes } : {}),
    ...(promise > 0 ? { promise } : {}),
  };
}

function fromHelloResponse(response: HelloResponse): object {
  const { hello, members, completeShards: shards } = response;
  return {
    ...response,
    identity: fromHello(hello),
    members: Object.fromEntries(members),
    completeShards: shards && { shards },
  };
}

function toHelloResponse(wire: WireHelloResponse): HelloResponse {
  const { record } = wire;
  return {
    hello: toHello(wire.identity),
    accepted: wire.accepted && toProposal(wire.accepted),
    objection: wire.objection && toText(wire.objection),
    record: record && {
      epoch: toNumber(record.epoch),
      featureLevel: Math.max(firstFeatureLevel, record.featureLevel),
      instanceId: toText(record.instanceId) || null,
      isConnected: record.isConnected,
      isReachable: record.isReachable,
    },
    members: toTextsByNode(wire.members),
    recordedAs: wire.recordedAs === null ? null : toNodeId(wire.recordedAs),
    ...(wire.leftBehind.length > 0
      ? { leftBehind: wire.leftBehind.map((id) => toNodeId(id)) }
      : {}),
    ...(wire.map.length > 0 && { map: toBytes(wire.map) }),
    ...(wire.copy.length > 0 && { copy: toBytes(wire.copy) }),
    ...(wire.completeShards
      ? { completeShards: wire.completeShards.shards.map((id) => ShardId(id)) }
      : {}),
  };
}

function toProposal({ attempt, map }: Decoded<FoundingProposal>): FoundingProposal {
  if (!(map instanceof Uint8Array)) {
    throw new WireError("a proposal has no map");
  }
  return { attempt: toNumber(attempt), map };
}

function toSnapshotPart(wire: WireChunk): SnapshotPart {
  if (wire.part === "data") {
    return { type: "data", data: toBytes(wire.data) };
  }
  if (wire.part === "end") {
    return { type: "end" };
  }
  const header = required(wire.header, "a part of a snapshot is empty");
  const { shard, term, snapshot, epoch, asksOffset } = header;
  const offset = toNumber(header.offset);
  const termStarts = header.termStarts.map((start) => ({
    index: toNumber(start.index),
    term: toNumber(start.term),
    previousTerm: toNumber(start.previousTerm),
  }));
  return {
    type: "header",
    header: {
      shard,
      term: toNumber(term),
      snapshot: toSnapshot(snapshot),
      epoch: toNumber(epoch),
      ...(offset > 0 ? { offset } : {}),
      ...(asksOffset ? { asksOffset } : {}),
      ...(termStarts.length > 0 ? { termStarts } : {}),
    },
  };
}

function toTextsByNode(texts: TextsByNode): ReadonlyMap<NodeId, string> {
  return new Map(Object.entries(texts).map(([node, text]) => [toNodeId(node), toText(text)]));
}

function toText(text: string): string {
  if (text.length > 1024) {
    throw new WireError("a text is too long");
  }
  return text;
}
