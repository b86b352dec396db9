import type { Halt } from "../halt.ts";
import {
  requestKinds,
  responseStatuses,
  type ForwardRequest,
  type ForwardResponse,
  type Frame,
  type Leadership,
  type ShardDigest,
  type ShardMessage,
} from "../multiraft/interfaces/transport.ts";
import { mayKeepFrame } from "../multiraft/replica/slabs.ts";
import { LogIndex, Revision, type ShardId } from "../types.ts";
import {
  fromShardMessage,
  largeBytesOf,
  toMessage,
  type MessageRoute,
  type WireShardMessage,
} from "./message-codec.ts";
import {
  type Decoded,
  required,
  toBytes,
  toNodeId,
  toNumber,
  WireError,
  wireType,
  type Uint64,
} from "./wire.ts";

/** Last message of a stream, called a goodbye. It says why the sender ends the stream. */
export interface Close {
  readonly reason: CloseReason;
  /** Explanation for the log, as a sentence. */
  readonly detail: string;
}

/** Reason for ending a stream. Part of the wire format. */
export type CloseReason = (typeof closeReasons)[number];

/** Message received on a stream: a frame, or the goodbye at its end. */
export type StreamMessage =
  | { readonly type: "frame"; readonly frame: Frame }
  | { readonly type: "close"; readonly close: Close };

// The position of a reason is its number in proto/peer.proto. An unknown one is read as
// `unspecified`.
const closeReasons = ["unspecified", "stopping", "replaced", "not_a_peer", "bad_frame"] as const;

interface WireFrame extends Pick<
  Frame,
  "sentMs" | "echoMs" | "isStopping" | "isDiskLow" | "needsLongLog"
> {
  readonly messages: readonly WireShardMessage[];
  readonly requests: readonly WireRequest[];
  readonly responses: readonly WireResponse[];
  readonly floor: Uint64;
  readonly epoch: Uint64;
  readonly close: { readonly reason: number; readonly detail: string } | null;
  readonly digests: readonly WireDigest[];
  readonly leads: readonly WireLeadership[];
  readonly mayPause: boolean;
  readonly suspects: readonly string[];
  readonly turn: Uint64;
  readonly unconfirmedMs: number;
  readonly syncMs: number;
}

interface WireRequest extends Omit<ForwardRequest, "id" | "kind" | "epoch"> {
  readonly id: Uint64;
  readonly kind: number;
  readonly epoch: Uint64;
  readonly count: number;
}

interface WireResponse extends Decoded<Pick<ForwardResponse, "id" | "revision" | "payload">> {
  readonly status: number;
  readonly leader: string | null;
  readonly stalenessMs: number;
}

interface WireLeadership {
  readonly shard: ShardId;
  readonly term: Uint64;
  readonly halt: Decoded<Halt> | null;
}

interface WireDigest extends Omit<ShardDigest, "index"> {
  readonly index: Uint64;
}

const frameType = wireType<WireFrame>("Frame");

/** Encodes a frame. All its Raft messages must go from `route.from` to `route.to`. */
export function encodeFrame(frame: Frame, route: MessageRoute): Buffer {
  return frameType.encode({
    ...frame,
    messages: frame.messages.map((message) => fromShardMessage(message, route)),
    requests: frame.requests.map(fromRequest),
    responses: frame.responses.map(fromResponse),
  });
}

function fromRequest(request: ForwardRequest): object {
  // protobufjs would also send empty texts.
  const { kind, trace, client } = request;
  return {
    ...request,
    kind: requestKinds.indexOf(kind),
    trace: trace || null,
    client: client || null,
  };
}

function fromResponse(response: ForwardResponse): object {
  return { ...response, status: responseStatuses.indexOf(response.status) };
}

/** Encodes a goodbye. */
export function encodeClose({ reason, detail }: Close): Buffer {
  return frameType.encode({ close: { reason: closeReasons.indexOf(reason), detail } });
}

/**
 * Decodes the output of `encodeFrame` or `encodeClose`, even from another release. The payloads of
 * requests and responses are views of `bytes`, not copies. So are large entries that fill most of
 * the frame.
 *
 * @throws WireError if `bytes` are not valid; every field is checked
 */
export function decodeFrame(bytes: Buffer, route: MessageRoute): StreamMessage {
  const wire = frameType.decode(bytes);
  if (wire.close !== null) {
    const { reason, detail } = wire.close;
    return { type: "close", close: { reason: closeReasons[reason] ?? "unspecified", detail } };
  }
  const messages: ShardMessage[] = [];
  const largeBytes = wire.messages.reduce((sum, each) => sum + largeBytesOf(each), 0);
  for (const each of wire.messages) {
    const keepsFrame =
      largeBytes > 0 && mayKeepFrame(bytes.buffer.byteLength, largeBytes, largeBytesOf(each));
    const message = toMessage(each, route, keepsFrame);
    if (message !== null) {
      const { shard, awaitsCommit } = each;
      messages.push(awaitsCommit ? { shard, message, awaitsCommit } : { shard, message });
    }
  }
  const frame: { -readonly [Field in keyof Frame]: Frame[Field] } = {
    messages,
    requests: wire.requests.map(toRequest),
    responses: wire.responses.map(toResponse),
    digests: wire.digests.map(toDigest),
    leads: wire.leads.map(toLeadership),
    floor: Revision(toNumber(wire.floor)),
    epoch: toNumber(wire.epoch),
    isStopping: wire.isStopping,
    isDiskLow: wire.isDiskLow,
    needsLongLog: wire.needsLongLog,
    sentMs: toMilliseconds(wire.sentMs),
    echoMs: toMilliseconds(wire.echoMs),
    ...(wire.syncMs > 0 && { syncMs: wire.syncMs }),
    ...(wire.mayPause && { mayPause: true }),
    ...(wire.suspects.length > 0 && { suspects: wire.suspects.map(toNodeId) }),
  };
  // Nearly every frame has these, and a spread is slow.
  const turn = toNumber(wire.turn);
  if (turn > 0) {
    frame.turn = turn;
  }
  if (wire.unconfirmedMs > 0) {
    frame.unconfirmedMs = wire.unconfirmedMs;
  }
  return { type: "frame", frame };
}

function toRequest(wire: WireRequest): ForwardRequest {
  return {
    id: toNumber(wire.id),
    shard: wire.shard,
    kind: required(requestKinds[wire.kind], "a request is of an unknown kind"),
    epoch: toNumber(wire.epoch),
    timeoutMs: toMilliseconds(wire.timeoutMs),
    payload: toBytes(wire.payload),
    trace: wire.trace,
    client: wire.client,
    ...(wire.count > 0 && { count: wire.count }),
  };
}

function toResponse(wire: WireResponse): ForwardResponse {
  return {
    id: toNumber(wire.id),
    status: required(responseStatuses[wire.status], "a response has an unknown status"),
    payload: toBytes(wire.payload),
    leader: wire.leader === null ? null : toNodeId(wire.leader),
    revision: Revision(toNumber(wire.revision)),
    ...(wire.stalenessMs > 0 ? { stalenessMs: wire.stalenessMs } : {}),
  };
}

function toLeadership({ shard, term, halt }: WireLeadership): Leadership {
  const leadership = { shard, term: toNumber(term) };
  if (halt === null) {
    return leadership;
  }
  const { index, command, error } = halt;
  return { ...leadership, halt: { index: toNumber(index), command, error } };
}

function toDigest({ shard, index, digest, isQuestion }: WireDigest): ShardDigest {
  return { shard, index: LogIndex(toNumber(index)), digest, isQuestion };
}

function toMilliseconds(value: number): number {
  if (!Number.isFinite(value) || value < 0) {
    throw new WireError(`${value} is no time span`);
  }
  return value;
}
