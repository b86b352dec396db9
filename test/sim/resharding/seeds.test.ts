import assert from "node:assert/strict";
import { test } from "node:test";
import { runSeed } from "./run.ts";

test("clients lose nothing while jobs change the shards and nodes fail", async () => {
  const kinds = new Set<string>();
  for (let seed = 1; seed <= 14; seed++) {
    const { failure, counts } = await runSeed(seed);
    assert.equal(failure, null, `npm run simulate -- resharding --seed ${seed} --trace`);
    Object.keys(counts).forEach((kind) => kinds.add(kind));
  }
  for (const kind of [/ killed$/, / paused$/, /^late/, /^repeated/, /: cancel$/, /: moves$/]) {
    assert.match([...kinds].join("\n"), new RegExp(kind, "m"));
  }
});

test("the same seed gives the same run", async () => {
  const [first, second]: [string[], string[]] = [[], []];
  await runSeed(15, false, (line) => first.push(line));
  await runSeed(15, false, (line) => second.push(line));
  assert.ok(first.length > 50);
  assert.deepEqual(second, first);
});
