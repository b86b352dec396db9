import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { bytesForm, PeerCalls } from "../../server/routing/peer-calls.ts";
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

test("a malformed answer of a peer counts as none, but a fault of this node is thrown", async () => {
  assert.equal(await askWith(String), "answer");
  assert.equal(await askWith(failing(new CodecError("malformed", "cut off"))), null);
  await assert.rejects(askWith(failing(new TypeError("bug"))), TypeError);
});
