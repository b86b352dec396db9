import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { encodeWith, writeList } from "../../storage/codec/wire-codec.ts";
import { LockQueue, partyForms } from "../../storage/machine/locks/lock-queue.ts";
import { fuzzParameters } from "../support/seed.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

// Owners occur inside each other, and inside values.
const owner = fc.constantFrom("", "a", "aa", "ba", "ä", "a".repeat(200));
const number = fc.constantFrom(0, 1, 97, 300, 2 ** 40);
const party = fc.record({
  owner,
  value: owner.map((text) => Buffer.from(text)),
  ttlMs: number,
  token: number,
  deadlineRevision: number,
  remainingMs: number,
  clockMs: fc.option(number, { freq: 2 }),
  asked: number,
  servedBy: owner,
});
const steps = fc.array(fc.tuple(fc.constantFrom("put", "put", "remove", "shift"), party));

test("an encoded queue behaves like a list, and has the bytes of that list", async () => {
  const property = fc.property(steps, (all) => {
    let queue = LockQueue.empty;
    let list = [];
    for (const [step, given] of all) {
      const place = step === "shift" ? queue.first() : queue.find(given.owner);
      const index = list.findIndex(({ owner }) => step === "shift" || owner === given.owner);
      assert.equal(place?.index ?? -1, index);
      if (step === "put") {
        queue = queue.with(place, given);
        list = place === null ? [...list, given] : list.with(index, given);
      } else if (place !== null) {
        queue = queue.without(place);
        list = list.toSpliced(index, 1);
      }
      assert.equal(
        queue.hasClock(),
        list.some(({ clockMs }) => clockMs !== null),
      );
      const lengths = list.map((it) => (it.owner === "a" ? 0 : it.owner.length + it.value.length));
      assert.equal(
        queue.contentLength("a"),
        lengths.reduce((sum, each) => sum + each, 0),
      );
      for (const form of Object.values(partyForms)) {
        assert.deepEqual(
          encodeWith((writer) => queue.write(writer, form), null),
          encodeWith((writer) => writeList(writer, list, form.write), null),
        );
      }
    }
  });
  await fc.assert(property, fuzzParameters(200));
});

test("passing a lock decodes as few parties with 1,000 waiters as with 10", async (context) => {
  const read = context.mock.method(partyForms.clock, "read");
  const counts = [];
  for (const waiters of [10, 1000]) {
    const harness = await ShardHarness.create();
    for (let at = 0; at <= waiters; at++) {
      harness.run(make.acquire("l", `owner ${at}`));
    }
    await harness.persist();
    read.mock.resetCalls();
    harness.run({ type: "lock_release", lock: bytes("l"), owner: "owner 0", token: null });
    await harness.persist();
    assert.equal(harness.run(make.acquire("l", "owner 0")).position, waiters);
    await harness.persist();
    counts.push(read.mock.callCount());
  }
  assert.ok(counts[0] > 0);
  assert.equal(counts[1], counts[0]);
});
