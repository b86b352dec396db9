import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { bytesForm, PeerCalls } from "../../server/routing/peer-calls.ts";
import { queryNamespaceReplica, queryReplica } from "../../server/routing/replica-reads.ts";
import { LostPollDetector } from "../../server/routing/lost-polls.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";

function askWith(decode: (bytes: Uint8Array) => unknown): Promise<unknown> {
  const response = { status: "ok", payload: Buffer.from("answer") };
  const peers = new PeerCalls({ call: async () => ({ type: "answered", response }) as never });
  const call = { kind: "load", request: bytesForm, answer: { ...bytesForm, decode } } as const;
  return peers.ask(call as never, NodeId("n2"), new Uint8Array(), { timeoutMs: 1000 });
}

const failing = (error: Error) => () => {
  throw error;
};

test("a malformed answer of a peer counts as none, whatever its decoder throws", async () => {
  assert.equal(await askWith(String), "answer");
  assert.equal(await askWith(failing(new CodecError("malformed", "cut off"))), null);
  assert.equal(await askWith(failing(new TypeError("bug"))), null);
});

const cutOff = { type: "answered", response: { status: "ok", payload: Uint8Array.of(255) } };

test("a malformed answer to a roll call gives up no poll", async (context) => {
  const giveUp = context.mock.fn();
  const call = context.mock.fn(async () => cutOff);
  const forwarder = { waiting: () => new Map([["n2", [1]]]), giveUp, call } as never;
  new LostPollDetector({ forwarder, isReachable: () => true, patienceMs: 4, tickMs: 1 }).tick();
  await setImmediate();
  assert.deepEqual([call.mock.callCount(), giveUp.mock.callCount()], [1, 0]);
});

test("a malformed answer of a replica counts as none", async () => {
  const core = {
    env: { nodeId: "n1" },
    peers: new PeerCalls({ call: async () => cutOff as never }),
  };
  const where = [core as never, NodeId("n2"), ShardId(1)] as const;
  assert.equal(await queryReplica(...where, { type: "get", key: Buffer.from("k") }), null);
  assert.equal(await queryNamespaceReplica(...where, { type: "status" }), null);
});
