import assert from "node:assert/strict";
import { test } from "node:test";
import type { Command, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { make } from "../../support/shard-harness.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const ttlMs = 60_000;
const put = (key: string) => make.put(key, "v", { ttlMs });
const lock = (name: string) => make.acquire(name, "a", { ttlMs });

async function start(node: string, own = {}) {
  const settings = { shards: 1, replicationFactor: 3, deadlineBytesMax: 2000, ...own };
  const cluster = await ScriptedCluster.start(3, settings);
  const execute = (command: Command, key: IdempotencyKey | null = null) =>
    cluster.node(node).router.execute(Buffer.from("k"), command, cluster.context(node), key);
  const run = (command: Command) => cluster.run(node, () => execute(command), 10_000);
  const refusal = { code: "overloaded", message: /--memory-budget/ };
  const refused = (command: Command) =>
    cluster.run(node, () => assert.rejects(execute(command), refusal), 10_000);
  return { cluster, execute, run, refused };
}

for (const [node, role] of [
  ["n1", "the leader"],
  ["n2", "a follower"],
] as const) {
  test(`keys can expire while locks fill the memory for deadlines, through ${role}`, async () => {
    const { cluster, run, refused } = await start(node);
    for (let count = 0; count < 10; count++) {
      await run(lock(`lock${count}`));
    }
    await refused(lock("new"));
    await refused({ type: "group_keep", group: Buffer.from("g"), ttlMs });
    await run(lock("lock0"));
    for (let count = 0; count < 50; count++) {
      await run(put(`k${count}`));
    }
    await cluster.pass(ttlMs + 2000);
    await run(lock("new"));
  });

  test(`at level 8, keys that expire need that memory too, through ${role}`, async () => {
    const { cluster, execute, run, refused } = await start(node, { featureLevel: 8 });
    const key = { key: "once", fingerprint: "f", client: "c" };
    const putOnce = () => cluster.run(node, () => execute(put("once"), key), 10_000);
    await putOnce();
    await run(make.delete("once"));
    for (let count = 0; count < 10; count++) {
      await run(put(`k${count}`));
    }
    await refused(put("new"));
    await refused({ ...put("new"), ttlMs: { initialMs: ttlMs } });
    await refused({ type: "transaction", compares: [], success: [], failure: [put("new")] });
    assert.ok((await putOnce()).value.replayed);
    await run(make.touch("missing", ttlMs));
    // Renewals and keys that never expire need no further memory, and locks have a reserve.
    await run(put("k0"));
    await run(make.put("forever", "v"));
    await run(lock("first"));
    await run(lock("first"));
    await refused(lock("second"));
    await refused({ type: "group_keep", group: Buffer.from("g"), ttlMs });
    await cluster.pass(ttlMs + 2000);
    await run(put("new"));
  });
}
