import assert from "node:assert/strict";
import { test } from "node:test";
import { runSeed } from "./run.ts";

test("a namespace and its watches follow the model of etcd under faults", async () => {
  const kinds = new Set<string>();
  for (let seed = 1; seed <= 5; seed++) {
    const { failure, counts } = await runSeed(seed);
    assert.equal(failure, null, `npm run simulate -- namespaces --seed ${seed} --trace`);
    Object.keys(counts).forEach((kind) => kinds.add(kind));
  }
  for (const kind of [/: killed$/, /without a replica$/, /^txn: ok$/, /^compact: ok$/, /events$/]) {
    assert.match([...kinds].join("\n"), new RegExp(kind, "m"));
  }
});

test("the same seed gives the same run", async () => {
  const [first, second]: [string[], string[]] = [[], []];
  await runSeed(11, false, (line) => first.push(line));
  await runSeed(11, false, (line) => second.push(line));
  assert.ok(first.length > 50);
  assert.deepEqual(second, first);
});
