import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { StoredKeys, storedPrefix } from "./stored-keys.ts";

test("the check of stored keys accepts their clients' writes, and finds an old value and a lost key", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, shards: 2 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.stepMs });
  const stored = new StoredKeys(10, () => urls, new Prng(seed));
  await stored.load();
  const loaded = await Array.fromAsync(client.list({ prefix: storedPrefix }));
  stored.start();
  context.after(() => stored.stop());
  await eventually("some writes", limits.settleMs, async () => stored.done.writes > 3 || null);
  await stored.stop();
  await stored.check();
  assert.equal(stored.violations.join("\n"), "");

  await Promise.all(loaded.map((entry) => client.put(entry.key, entry.text())));
  await stored.check();
  assert.match(stored.violations.splice(0).join("\n"), /is version 0 .* not version [1-9]/);

  await stored.load();
  await client.delete(loaded[0]?.key ?? "");
  await stored.check();
  assert.match(stored.violations.join("\n"), /^\S+ counts 9 keys, not 10\n\S+ is missing at .*$/);
});
