import assert from "node:assert/strict";
import { test } from "node:test";
import { runSeed } from "./run.ts";

test("transactions stay strictly serializable under faults", async () => {
  const kinds = new Set<string>();
  for (let seed = 1; seed <= 8; seed++) {
    const { failure, counts } = await runSeed(seed);
    assert.equal(failure, null, `npm run simulate -- transactions --seed ${seed} --trace`);
    Object.keys(counts).forEach((kind) => kinds.add(kind));
  }
  for (const kind of [/ killed$/, / paused$/, /^late/, /^twice/, /key_locked$/]) {
    assert.match([...kinds].join("\n"), new RegExp(kind, "m"));
  }
});

test("the same seed gives the same run", async () => {
  const [first, second]: [string[], string[]] = [[], []];
  await runSeed(9, false, (line) => first.push(line));
  await runSeed(9, false, (line) => second.push(line));
  assert.ok(first.length > 50);
  assert.deepEqual(second, first);
});
