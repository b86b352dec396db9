import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { AddressBook } from "../../server/node/replicas/address-book.ts";

test("a peer that has moved is also sought at its configured and its reported address", () => {
  const id = NodeId("n2");
  let peers: unknown;
  const book = new AddressBook(new Map([[id, "configured:1"]]), (told) => (peers = told));
  book.follow({ nodes: [{ id, peerAddress: "stored:1" }] } as never);
  book.learn(new Map([[id, "reported:1"]]));
  assert.deepEqual(peers, [
    { id, address: "stored:1", otherAddresses: ["configured:1", "reported:1"] },
  ]);
});
