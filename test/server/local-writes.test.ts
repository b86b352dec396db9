import assert from "node:assert/strict";
import { test } from "node:test";
import { LocalWrites } from "../../server/routing/local-writes.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { bytes, make, shard } from "../support/shard-harness.ts";

test("a write that meets damage while it looks for its locks is refused as damaged", () => {
  const enter = () => {
    throw new DamagedRead({ gte: bytes("a"), lt: bytes("b"), why: "a block is damaged" });
  };
  const writes = new LocalWrites({ machine: () => null, queues: { enter }, clock: () => 0 });
  const write = { shard, envelope: { command: make.put("a", "1") }, request: null, deadlineMs: 1 };
  assert.deepEqual(writes.admit(write), { type: "damaged" });
});
