import assert from "node:assert/strict";
import { test } from "node:test";
import { Input } from "../../client/cli/base/input.ts";
import { refillOfMoved, refillOfShards } from "../../client/cli/recovery/refill.ts";
import { lostKeysOf } from "../../client/cli/restore/lost-keys.ts";
import { recoveryPlanSchema } from "../../cluster/documents/backups.ts";
import { jsonOf, resultOf } from "../../cluster/documents/schema.ts";

test("the command of a plan names exactly the hashes whose move was missed", () => {
  const arcs = [
    { first: 5, last: 9 },
    { first: 70, last: 2 ** 32 - 1 },
  ];
  const lostKeys = arcs.map((arc, shard) => ({ shard, arcs: [arc], share: 0.5, mayLose: "" }));
  const plan = { planId: "a", bans: [], promotes: [], shards: [], lostKeys, openTransactions: 0 };
  const received = resultOf(recoveryPlanSchema, jsonOf(recoveryPlanSchema, plan));
  const [, text] = /--arcs (\S+)$/.exec(refillOfMoved(received).join("\n")) ?? [];
  assert.deepEqual(lostKeysOf(new Input([], { arcs: text })), { shards: [], arcs });
});

test("the commands for empty shards name namespaces, and hashes while keys move", async () => {
  const shards = [
    { shard: 1, tokens: [10, 30] },
    { shard: 2, tokens: [20, 2 ** 32 - 1] },
  ];
  const call = async ({ path }: { path: string }) => {
    const all = path.endsWith("tokens") ? shards : [...shards, { shard: 9, namespace: "shop" }];
    return { body: Buffer.from(JSON.stringify({ shards: all })) };
  };
  for (const [state, option] of Object.entries({
    done: "--shards 1",
    running: "--arcs 0-10,21-30",
  })) {
    const client = { cluster: { jobs: async () => [{ state, arcMoves: [{}] }] } };
    const lines = await refillOfShards({ caller: { call }, client } as never, [1, 9]);
    assert.deepEqual(lines.slice(1), [
      `  flotilla restore BACKUP ${option}`,
      "  flotilla restore BACKUP --namespace shop",
    ]);
  }
});
