// The rules by which a segment closes a revision. Random runs seldom meet these moments.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import { SegmentWriter } from "../../server/control/backup/continuous/segment-writer.ts";
import { observeCluster } from "../../server/control/backup/continuous/observed-cluster.ts";
import { make, ShardHarness } from "../support/shard-harness.ts";

const { signal } = new AbortController();

/** Surveys a cluster whose map has these shards, and whose replicas have seen `lastMove`. */
async function surveyed(shards: readonly object[], lastMove = 0, floor = 0) {
  const commands: object[] = [];
  const core = {
    env: { clock: () => 0, wallClock: () => 0 },
    meta: { map: { shards }, access: {} },
    replicas: { multiRaft: { floor } },
    router: { executeShard: async (_: number, command: object) => void commands.push(command) },
  } as never;
  const feeds = { stateOf: async () => ({ revision: 5, closed: 100, lastMove }) } as never;
  return { core, feeds, commands, observed: await observeCluster(core, feeds, signal) };
}

test("a closed revision stays closed after a restart", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("a", "1"), { type: "revision_close", revision: Revision(500) });
  await harness.persist();
  await harness.restart();
  harness.run(make.put("b", "2"));
  assert.equal(harness.changes.at(-1)?.events[0]?.revision, 501);
});

test("a segment asks a shard that has given away its keys", async () => {
  const { observed } = await surveyed([
    { id: 1, tokens: [], retired: true },
    { id: 2, tokens: [1] },
  ]);
  assert.equal(observed.shards.map(({ id }) => id).join(), "1,2");
});

test("no segment is written by a map that misses an arc move", async () => {
  const { core, feeds, observed } = await surveyed([{ id: 1, tokens: [1], lastMove: 3 }], 4);
  const plan = { place: { chain: 1, number: 1 }, last: null, above: 0, observed } as never;
  const writer = new SegmentWriter(core, feeds, plan, { signal, onProgress: () => {} });
  await assert.rejects(writer.close(), /keys of shard 1 are moving/);
});

// A base with that revision would count as later than the segment, and lose its namespaces.
test("a segment ends above shard 0, if that is ahead of the data shards", async () => {
  const { core, feeds, commands, observed } = await surveyed([{ id: 1, tokens: [1] }], 0, 9);
  const plan = { place: { chain: 1, number: 1 }, last: null, above: 0, observed } as never;
  await new SegmentWriter(core, feeds, plan, { signal, onProgress: () => {} }).close();
  assert.deepEqual(commands, [{ type: "revision_close", revision: 10 }]);
});
