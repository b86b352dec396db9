import assert from "node:assert/strict";
import { test } from "node:test";
import { make, plain, ShardHarness } from "../support/shard-harness.ts";

async function countAll({ machine }: ShardHarness, during = (): void => {}) {
  while (machine.keyCount.totals === null) {
    const step = machine.keyCount.step();
    during();
    await step;
    during();
  }
  return machine.keyCount.totals;
}

test("a count is exact although keys change before, during and after its steps", async () => {
  const shard = await ShardHarness.create();
  const keys = new Set(Array.from({ length: 10_000 }, (_, at) => `k${at}`));
  shard.apply([...keys].map((key) => plain(make.put(key, "v"))));
  await shard.persist();
  let round = 0;
  const change = (): void => {
    round += 1;
    for (let at = round; at < 10_000; at += 500) {
      const [gone, longer, added] = [`k${at}`, `k${at + 100}`, `k${at}+`];
      const commands = [make.delete(gone), make.put(longer, "longer"), make.put(added, "")];
      shard.apply(commands.map((command) => plain(command)));
      keys.add(longer).add(added).add(`${added}+`).delete(gone);
      shard.apply([plain(make.put(`${added}+`, "v"))]);
    }
  };
  change();
  assert.equal(shard.machine.keyCount.totals, null);
  await countAll(shard, change);
  change();
  const followed = await countAll(shard);
  assert.equal(followed.keys, keys.size);
  await shard.persist();
  await shard.restart();
  assert.deepEqual(await countAll(shard), followed);
});
