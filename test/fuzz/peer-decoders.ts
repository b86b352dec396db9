import * as fc from "fast-check";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
  SnapshotHeader,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { decodeConfiguration, encodeConfiguration } from "../../cluster/raft/membership.ts";
import { decodeFrame, encodeClose, encodeFrame } from "../../cluster/transport/frame-codec.ts";
import {
  decodeOpen,
  encodeOpen,
  peerMethods,
  type SnapshotPart,
} from "../../cluster/transport/peer-proto.ts";
import { WireError } from "../../cluster/transport/wire.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import {
  decodeForwardedQuery,
  encodeForwardedQuery,
} from "../../server/routing/forwarded-query.ts";
import type { KeySelector, Consistency } from "../../server/base/api/service.ts";
import {
  decodeAnswer,
  decodePoll,
  encodeAnswer,
  encodePoll,
  type WatchAnswer,
  type WatchPoll,
} from "../../server/data/watch/codec.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import { anyQuery } from "../support/query-arbitraries.ts";
import {
  anyBytes,
  anyConfiguration,
  anyCount,
  anyFrame,
  anyIndex,
  anyNodeId,
  anyRevision,
  anyShard,
  anyTerm,
  anyText,
} from "./arbitraries.ts";
import { decoder, refused } from "./fuzz.ts";

const isWireError = (error: unknown): boolean => error instanceof WireError;
const isCodecError = (error: unknown): boolean => error instanceof CodecError;
const shard = ShardId(7);

/** Returns the decoder of frames from one node to another. */
function frames(from: string, to: string) {
  const route = { from: NodeId(from), to: NodeId(to) };
  return decoder({
    name: `a frame from ${from} to ${to}`,
    any: anyFrame(route.from, route.to),
    encode: (frame) => encodeFrame(frame, route),
    decode: (bytes) => {
      const received = decodeFrame(bytes, route);
      // Encoding the frame again must not fail if the decoder has accepted it.
      return received.type === "frame"
        ? (encodeFrame(received.frame, route), received.frame)
        : received;
    },
    isTyped: isWireError,
  });
}

const anyTexts = fc
  .uniqueArray(anyNodeId, { maxLength: 3 })
  .map((ids) => new Map([...ids].sort().map((id) => [id, `text of ${id}`])));
const anyHello: fc.Arbitrary<Hello> = fc.record({
  nodeId: anyNodeId,
  instanceId: fc.string({ minLength: 1, maxLength: 20 }),
  clusterId: fc.option(fc.string({ minLength: 1, maxLength: 20 })),
  founders: anyTexts,
  incarnation: anyCount,
  featureLevel: fc.integer({ min: 1, max: 9 }),
  peerAddress: anyText,
  httpAddress: anyText,
  zone: anyText,
  recordedEpoch: anyCount,
  loyaltyMs: anyCount,
});
const anyProposal = fc.option(
  fc.record({ attempt: anyCount, map: anyBytes.filter((map) => map.length > 0) }),
);
const anyHelloRequest: fc.Arbitrary<HelloRequest> = fc.record({
  hello: anyHello,
  proposal: anyProposal,
  replaces: fc.option(anyText),
  joins: fc.constantFrom(null, "named", "unnamed"),
});
const anyHelloResponse: fc.Arbitrary<HelloResponse> = fc.record({
  hello: anyHello,
  accepted: anyProposal,
  objection: fc.option(anyText),
  record: fc.option(
    fc.record({
      epoch: anyCount,
      instanceId: fc.option(fc.string({ minLength: 1, maxLength: 20 })),
      isConnected: fc.boolean(),
      isReachable: fc.boolean(),
      featureLevel: fc.integer({ min: 1, max: 9 }),
    }),
  ),
  members: anyTexts,
  recordedAs: fc.option(anyNodeId),
  leftBehind: fc.array(anyNodeId, { minLength: 1, maxLength: 3 }),
});
const anyHeader: fc.Arbitrary<SnapshotHeader> = fc.record({
  shard: anyShard,
  term: anyCount,
  snapshot: fc.record({ index: anyIndex, term: anyTerm, configuration: anyConfiguration }),
  epoch: anyCount,
});
const anyPart: fc.Arbitrary<SnapshotPart> = fc.oneof(
  fc.record({ type: fc.constant("header" as const), header: anyHeader }),
  fc.record({
    type: fc.constant("data" as const),
    data: fc.uint8Array({ minLength: 1, maxLength: 99 }),
  }),
  fc.constant({ type: "end" as const }),
);

const consistency: fc.Arbitrary<Consistency> = fc.oneof(
  fc.record({ type: fc.constantFrom("linearizable", "lease", "stale") }),
  anyRevision.map((revision) => ({ type: "session", revisions: new Map([[shard, revision]]) })),
) as fc.Arbitrary<Consistency>;
const position = fc.record({ index: anyCount, events: anyCount });
const anySelector: fc.Arbitrary<KeySelector> = fc.oneof(
  fc.record({ type: fc.constant("key" as const), key: anyBytes }),
  fc.record({ type: fc.constant("prefix" as const), prefix: anyBytes }),
);
const anyPoll: fc.Arbitrary<WatchPoll> = fc.record({
  after: fc.option(position),
  filter: fc.oneof(
    anySelector,
    fc.record({
      type: fc.constant("any_of" as const),
      selectors: fc.array(anySelector, { maxLength: 3 }),
    }),
  ),
  wantPrevious: fc.boolean(),
  bytesMax: anyCount,
  waitMs: anyCount,
});
const record = fc.record({
  contentType: anyText,
  createRevision: anyRevision,
  modRevision: anyRevision,
  version: anyCount,
  ttlMs: fc.option(fc.nat()),
  value: anyBytes,
});
const anyAnswer: fc.Arbitrary<WatchAnswer> = fc.oneof(
  fc.constant({ type: "gone" as const }),
  fc.record({
    type: fc.constant("changes" as const),
    chunk: fc.record({
      position,
      changes: fc.array(
        fc.record({
          index: anyCount,
          ordinal: anyCount,
          isLast: fc.boolean(),
          event: fc.record({
            kind: fc.constantFrom("put" as const, "delete" as const, "expire" as const),
            key: anyBytes,
            revision: anyRevision,
            record: fc.option(record),
            previous: fc.option(record),
          }),
        }),
        { maxLength: 3 },
      ),
    }),
  }),
);

/** Decoders of data from other nodes. */
export const peerDecoders = [
  frames("n1", "n2"),
  frames("n2", "n1"),
  decoder({
    name: "a goodbye",
    any: fc.record({
      reason: fc.constantFrom("stopping" as const, "replaced" as const, "bad_frame" as const),
      detail: anyText,
    }),
    encode: encodeClose,
    decode: (bytes) => {
      const received = decodeFrame(bytes, { from: NodeId("n1"), to: NodeId("n2") });
      return received.type === "close" ? received.close : received;
    },
    isTyped: isWireError,
  }),
  decoder({
    name: "the opening of a stream",
    any: fc.record({ hello: anyHello, target: anyText }),
    encode: encodeOpen,
    decode: decodeOpen,
    isTyped: isWireError,
  }),
  decoder({
    name: "a hello",
    any: anyHelloRequest,
    encode: peerMethods.hello.requestSerialize,
    decode: peerMethods.hello.requestDeserialize,
    isTyped: isWireError,
  }),
  decoder({
    name: "an answer to a hello",
    any: anyHelloResponse,
    encode: peerMethods.hello.responseSerialize,
    decode: peerMethods.hello.responseDeserialize,
    isTyped: isWireError,
  }),
  decoder({
    name: "a part of a snapshot",
    any: anyPart,
    encode: peerMethods.snapshot.requestSerialize,
    decode: peerMethods.snapshot.requestDeserialize,
    isTyped: isWireError,
  }),
  decoder({
    name: "a configuration in the log",
    any: anyConfiguration,
    encode: encodeConfiguration,
    decode: (bytes) => decodeConfiguration(bytes) ?? refused,
  }),
  decoder({
    name: "a forwarded query",
    any: fc.record({ query: anyQuery, consistency }),
    encode: ({ query, consistency: how }) => encodeForwardedQuery(query, how, shard),
    decode: (bytes) => decodeForwardedQuery(bytes, shard),
    isTyped: isCodecError,
  }),
  decoder({
    name: "a watch poll",
    any: anyPoll,
    encode: encodePoll,
    decode: decodePoll,
    isTyped: isCodecError,
  }),
  decoder({
    name: "an answer to a watch poll",
    any: anyAnswer,
    encode: encodeAnswer,
    decode: decodeAnswer,
    isTyped: isCodecError,
  }),
];
