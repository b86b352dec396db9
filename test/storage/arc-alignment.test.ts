import assert from "node:assert/strict";
import { test } from "node:test";
import { make, plain } from "../support/shard-harness.ts";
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
