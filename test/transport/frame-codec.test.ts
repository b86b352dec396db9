import assert from "node:assert/strict";
import { test } from "node:test";
import protobuf from "protobufjs";
import { InvariantViolation } from "../../cluster/assert.ts";
import { decodeFrame, encodeClose, encodeFrame } from "../../cluster/transport/frame-codec.ts";
import { defaultLimits } from "../../cluster/transport/limits.ts";
import { splitFrame } from "../../cluster/transport/peer-link.ts";
import { peerMethods } from "../../cluster/transport/peer-proto.ts";
import { partsMax, WireError } from "../../cluster/transport/wire-check.ts";
import { LogIndex, NodeId, Revision, ShardId, Term } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { emptyFrame, fullFrame, largeFrame } from "../support/frames.ts";

const route = { from: NodeId("n1"), to: NodeId("n2") };
const full = fullFrame(route.from, route.to);

const writer = (id: number, wireType: number) => protobuf.Writer.create().uint32(id * 8 + wireType);
const uint = (id: number, value: number) => writer(id, 0).uint64(value).finish();
const double = (id: number, value: number) => writer(id, 1).double(value).finish();
const nested = (id: number, ...fields: Uint8Array[]) =>
  writer(id, 2).bytes(Buffer.concat(fields)).finish();
const raft = (id: number, ...fields: Uint8Array[]) => nested(1, nested(id, ...fields));
const decode = (...fields: Uint8Array[]) => decodeFrame(Buffer.concat(fields), route);

function refusal(reason: RegExp) {
  return (error: unknown) => error instanceof WireError && reason.test(error.message);
}

test("frames survive encoding and decoding", () => {
  for (const frame of [full, emptyFrame, largeFrame(1, 100_000)]) {
    assert.deepEqual(decodeFrame(encodeFrame(frame, route), route), { type: "frame", frame });
  }
});

test("entries keep their frame alive only if they are large and fill most of it", () => {
  /** Returns for each shard's entry whether it is a view of the frame. */
  const areViews = (sizes: readonly number[], otherBytes = 0): boolean[] => {
    const [term, zero] = [Term(1), LogIndex(0)];
    const messages = sizes.map((size, at) => {
      const payload = new Uint8Array(size).fill(at + 1);
      const entries = [{ index: LogIndex(1), term, type: "command", payload } as const];
      const body = { term, prevIndex: zero, prevTerm: term, commit: zero, entries };
      return { shard: ShardId(at), message: { type: "AppendEntries", ...route, ...body } as const };
    });
    const frame = { ...largeFrame(1, otherBytes), messages };
    const bytes = Buffer.from(new Uint8Array(encodeFrame(frame, route)).buffer);
    const received = decodeFrame(bytes, route);
    assert.deepEqual(received, { type: "frame", frame });
    return (received.type === "frame" ? received.frame.messages : []).map(
      ({ message }) =>
        message.type === "AppendEntries" && message.entries[0]?.payload.buffer === bytes.buffer,
    );
  };
  assert.deepEqual(areViews([4200]), [true]);
  assert.deepEqual(areViews([3000]), [false]);
  assert.deepEqual(areViews([65_536], 20_000), [false]);
  assert.deepEqual(areViews([65_536, 65_536, 12_288, 100]), [true, true, false, false]);
});

test("a goodbye is distinguished from a frame", () => {
  const close = { reason: "stopping", detail: "the node is shutting down" } as const;
  assert.deepEqual(decodeFrame(encodeClose(close), route), { type: "close", close });
});

test("frames of the first releases are understood, which pad lengths and omit zeros", () => {
  const bytes = Buffer.from(
    "0a9b80800010073a94808000088080808080201809228680800008071a0201020a8b808000080110" +
      "07728280800008010a8d80800008021007728480800008021000",
    "hex",
  );
  const envelope = { ...route, term: 7 };
  const entries = [{ index: 2 ** 40 + 1, term: 7, type: "command", payload: Uint8Array.of(1, 2) }];
  const append = { type: "AppendEntries", prevIndex: 2 ** 40, prevTerm: 0, commit: 9, entries };
  const messages = [
    append,
    { type: "ReadIndexResponse", context: 1, index: null },
    { type: "ReadIndexResponse", context: 2, index: 0 },
  ].map((body, shard) => ({ shard, message: { ...envelope, ...body } }));
  assert.deepEqual(decode(bytes), { type: "frame", frame: { ...emptyFrame, messages } });
});

test("fields and messages of a later release are ignored", () => {
  const message = nested(1, uint(1, 5), uint(2, 7), nested(99, uint(1, 1)));
  assert.deepEqual(decode(message, uint(5, 12), double(100, 1.5), nested(101, uint(1, 1))), {
    type: "frame",
    frame: { ...emptyFrame, epoch: 12 },
  });
});

test("malformed frames are refused with a reason", () => {
  const members = (...names: string[]) => names.map((name) => nested(1, Buffer.from(name)));
  const cases: [Uint8Array[], RegExp][] = [
    [[uint(5, 1), uint(4, 1)], /field number 4 is out of order/],
    [[uint(0, 1)], /field number 0/],
    [[nested(5)], /epoch has the wrong wire type 2/],
    [[writer(99, 3).finish()], /wire type 3 is unknown/],
    [[nested(2, uint(1, 1)).subarray(0, 3)], /longer than its message/],
    [[uint(5, 2 ** 30).subarray(0, 5)], /cut off/],
    [[uint(5, 2 ** 53)], /larger than 9007199254740991/],
    [[nested(2, uint(2, 2 ** 31))], /larger than 2147483647/],
    [[nested(2, uint(2, 2 ** 32))], /larger than 2147483647/],
    [[nested(2, Buffer.from("10808080808000", "hex"))], /larger than 2147483647/],
    [[raft(4, uint(1, 2))], /larger than 1$/],
    [[double(6, Infinity)], /no time span/],
    [[double(7, -1)], /no time span/],
    [[nested(2, double(5, NaN))], /no time span/],
    [[nested(2, uint(3, 99))], /unknown kind/],
    [[nested(3, uint(2, 99))], /unknown status/],
    [[nested(3, nested(4, Buffer.from("a b")))], /node id is malformed/],
    [[raft(8)], /no known result/],
    [[raft(11)], /no metadata/],
    [[raft(11, nested(1))], /no configuration/],
    [[raft(11, nested(1, nested(3, ...members("n2", "n1"))))], /not sorted/],
    [[raft(7, nested(4, uint(2, 3)))], /unknown type/],
    [[raft(7, uint(1, Number.MAX_SAFE_INTEGER), nested(4))], /index is too large/],
  ];
  for (const [fields, reason] of cases) {
    assert.throws(() => decode(...fields), refusal(reason), String(reason));
  }
});

test("a message with very many empty parts is refused before they become objects", () => {
  const many = (part: Uint8Array) => Buffer.alloc(part.length * (partsMax + 1), part);
  const tooMany = refusal(/more than \d+ parts/);
  assert.throws(() => decode(many(nested(2))), tooMany);
  assert.throws(() => decode(raft(7, many(nested(4)))), tooMany);
  assert.throws(() => decode(raft(11, nested(1, nested(3, many(nested(1)))))), tooMany);
  const hello = Buffer.from(nested(1, many(nested(4))));
  assert.throws(() => peerMethods.hello.requestDeserialize(hello), tooMany);
});

test("a full frame of the smallest entries is within the limit of parts", () => {
  const command = encodeCommandEnvelope({
    level: 1,
    request: null,
    idempotency: null,
    command: {
      type: "delete",
      key: Buffer.of(1),
      condition: null,
      fence: null,
      wantPrevious: false,
    },
  });
  const entry = nested(4, uint(1, 1), nested(3, encodeEntryPayload(Revision(0), [command])));
  const entriesMax = defaultLimits.frameBytesMax / entry.length;
  assert.ok(entriesMax < partsMax, `a frame can have ${entriesMax} entries`);
});

test("a frame is split into two that contain all its items in order", () => {
  const parts = splitFrame(full);
  assert.ok(parts !== null);
  const [first, second] = parts;
  assert.deepEqual([...first.messages, ...second.messages], full.messages);
  assert.deepEqual([...first.requests, ...second.requests], full.requests);
  assert.deepEqual([...first.responses, ...second.responses], full.responses);
  assert.deepEqual([...first.digests, ...second.digests], full.digests);
  assert.deepEqual(
    [second.floor, second.epoch, second.sentMs, second.echoMs],
    [full.floor, full.epoch, full.sentMs, full.echoMs],
  );
});

test("a frame of one item cannot be split", () => {
  assert.equal(splitFrame(largeFrame(1, 10)), null);
  assert.equal(splitFrame(emptyFrame), null);
});

test("sending a message with other nodes than the two ends of the stream throws", () => {
  const strayed = fullFrame(route.from, NodeId("n3"));
  assert.throws(() => encodeFrame(strayed, route), InvariantViolation);
});
