import assert from "node:assert/strict";
import { test } from "node:test";
import { ownershipOf } from "../../storage/arcs/ownership.ts";
import { firstCursor } from "../../storage/commands/arc-commands.ts";
import { decodeStoredGroup } from "../../storage/machine/keys/ttl-groups.ts";
import { bytes, make, plain } from "../support/shard-harness.ts";
import { listed, MovingShards, nameThat } from "./moving-shards.ts";

test("an alignment that takes keys away ends the history, so that watches start again", async () => {
  const { donor } = await MovingShards.create();
  const [kept, lost] = [nameThat(false, (at) => `k${at}`), nameThat(true, (at) => `k${at}`)];
  donor.apply([plain(make.put(kept, "v")), plain(make.put(lost, "v"))]);
  const written = donor.machine.appliedIndex;
  const owned = [{ first: 2 ** 31, last: 2 ** 32 - 1 }];
  const align = (seen: number) =>
    donor.apply([plain({ type: "arcs_align", seen, lastMove: 7, owned, routing: [] })]);
  align(3);
  assert.ok(donor.machine.history.goneIndex < written, "the shard has not seen move 3");
  align(0);
  assert.ok(donor.machine.history.goneIndex >= written);
  assert.deepEqual(
    (await listed(donor)).map((line) => line.split(" ")[0]),
    [kept],
  );
});

test("an alignment keeps TTL groups from before and after a jump to the clock apart", async () => {
  const { donor, taker } = await MovingShards.create();
  const ids = new Set<number>();
  for (const shard of [donor, taker]) {
    // The clock can show any distance from the earlier revisions, also a multiple of 2^32.
    for (const floor of [0, 400_000 * 2 ** 32, 400_001 * 2 ** 32]) {
      shard.apply([plain({ type: "group_keep", group: bytes(`g${floor}`), ttlMs: 5000 })], floor);
    }
    const arcs = [{ first: 0, last: 2 ** 32 - 1 }];
    const answer = await shard.machine.query({ type: "holding", arcs, from: firstCursor });
    assert.ok(answer.type === "holding");
    answer.page.rows.forEach(({ body }) => body && ids.add(decodeStoredGroup(body).id));
  }
  assert.equal(ids.size, 6);
});

test("a step with routing rules is refused, and changes nothing", async () => {
  const shards = await MovingShards.create();
  const owned = [{ first: 0, last: 2 ** 32 - 1 }];
  const routing = [{ type: "segments", prefix: "users/", count: 2 }] as const;
  for (const step of [
    { type: "arcs_open", move: shards.plan(), owned, routing },
    { type: "arcs_align", seen: 0, lastMove: 7, owned, routing },
  ] as const) {
    assert.deepEqual(shards.donor.run(step), {
      type: "arcs",
      status: { knowsArcs: false, newest: 0, lastMove: 0, last: null, transfer: null },
      refusal: "routing rules are not supported",
      rows: null,
    });
  }
});

test("a stored ownership is read without routing rules, and refused with one", () => {
  // The version, no arcs, the rules, the newest move, the last move, and no past moves.
  const read = (rules: string) =>
    ownershipOf({ get: () => Buffer.from(`0100${rules}090700`, "hex") });
  assert.equal(read("00").lastMove, 7);
  assert.throws(() => read("01000161"), /routing rules are not supported/);
});
