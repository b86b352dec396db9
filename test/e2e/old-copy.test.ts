import assert from "node:assert/strict";
import { cp, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

test("a node on an old copy loses no write, although its witness was killed", async (context) => {
  const { cluster, urls, directory, lines } = await startCluster(context, { shards: 1 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const [own, copy] = [join(directory, "n2"), join(directory, "copy")];
  await client.put("balance", "old");
  await cluster.kill("n2");
  await cp(own, copy, { recursive: true });
  await cluster.restart("n2");
  await cluster.ready(limits.settleMs);
  const flotilla = flotillaWith(directory, { FLOTILLA_ENDPOINTS: urls.join() });
  assert.equal((await flotilla("status", "--wait", "healthy")).code, 0);

  await cluster.kill("n3");
  await client.put("balance", "new");
  await Promise.all([cluster.kill("n1"), cluster.kill("n2")]);
  await rm(own, { recursive: true });
  await rename(copy, own);
  await Promise.all([cluster.restart("n2"), cluster.restart("n3")]);
  await eventually(
    "the complaint of n2",
    limits.settleMs,
    async () =>
      lines.find((line) => /^n2 .*an old copy, and the other nodes have no majority/.test(line)) ??
      null,
  );
  assert.equal((await fetch(`${urls[2]}/v1/kv/balance?timeout=1s`)).status, 503);
  const { stdout } = await flotilla("status");
  assert.match(stdout, /n2 has an old copy .*\[old_copy\]/);
  assert.match(stdout, /^n2 +old copy/m);
  assert.doesNotMatch(stdout, /no data|without data|is gone/);

  await cluster.restart("n1");
  assert.equal((await flotilla("status", "--wait", "healthy")).code, 0);
  const answer = await fetch(`${urls[1]}/v1/kv/balance?consistency=stale`);
  assert.equal(await answer.text(), "new");
});
