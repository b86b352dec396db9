import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ChunkCollector, type ChunkCollectorOptions } from "../../server/data/large/collector.ts";
import { largeLimits } from "../../server/data/large/large-limits.ts";

const { openMs, retiredMs, collectMs } = largeLimits;

/** Creates the collector of shard 1, which lists one upload of two chunks. */
function collecting(stage: string) {
  const upload = { key: Buffer.from("k"), id: "u", stage, renewals: 0, chunks: 2 };
  const state = { upload, nowMs: 0, owner: 1, isNeeded: false, answer: "done" };
  const tables = {
    uploads: { writes: 0, list: async () => [{ ...upload }] },
    chunks: { list: async () => [] },
  };
  const sent: string[] = [];
  const collector = new ChunkCollector({
    leads: () => [[1, tables]],
    shardOf: () => state.owner,
    cleanup: {
      send: async ({ type }: { readonly type: string }) => {
        sent.push(type);
        return state.answer;
      },
    },
    limits: largeLimits,
    isNeeded: () => state.isNeeded,
    work: null,
    onError: (_shard: number, error: unknown) => assert.ifError(error),
    clock: () => state.nowMs,
  } as unknown as ChunkCollectorOptions);
  const sentAt = async (nowMs: number): Promise<readonly string[]> => {
    state.nowMs = nowMs;
    collector.tick();
    await setImmediate();
    return sent.splice(0);
  };
  return { state, sentAt };
}

test("an upload expires after the time of its stage, from its last renewal or change", async () => {
  for (const [stage, change, lifeMs] of [
    ["open", { renewals: 1 }, openMs],
    ["retired", { renewals: 1 }, retiredMs],
    ["open", { stage: "retired" }, retiredMs],
  ] as const) {
    const { state, sentAt } = collecting(stage);
    await sentAt(0);
    Object.assign(state.upload, change);
    await sentAt(5000);
    assert.deepEqual(await sentAt(5000 + lifeMs - collectMs), []);
    assert.deepEqual(await sentAt(5000 + lifeMs), ["upload_expire"]);
  }
});

test("a replaced value stays while it is needed, and an open upload does not", async () => {
  for (const stage of ["retired", "open"]) {
    const { state, sentAt } = collecting(stage);
    state.isNeeded = true;
    await sentAt(0);
    assert.deepEqual(await sentAt(openMs), stage === "open" ? ["upload_expire"] : []);
  }
});

test("an upload is forgotten only by its own shard, and after all its chunks", async () => {
  const { state, sentAt } = collecting("garbage");
  const deletions = ["chunk_delete", "chunk_delete"];
  state.owner = 2;
  assert.deepEqual(await sentAt(0), []);
  Object.assign(state, { owner: 1, answer: "failed" });
  assert.deepEqual(await sentAt(collectMs), deletions);
  state.answer = "done";
  assert.deepEqual(await sentAt(2 * collectMs), [...deletions, "upload_forget"]);
});
