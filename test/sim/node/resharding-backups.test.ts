import assert from "node:assert/strict";
import { test } from "node:test";
import { RecordReader } from "../../../storage/backup/records/records.ts";
import { make } from "../../support/shard-harness.ts";
import { ask, ended, jobOf, moveMs } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, holdBack, startReady } from "./transaction-operations.ts";

const names = Array.from({ length: 30 }, (_, at) => `k${10 + at}`);
const expected = [...names.map((name) => `answer ${name}`), ...names.map((name) => `key ${name}`)];

/** Resolves to the keys and kept answers of a backup. */
async function saved(cluster: ScriptedCluster): Promise<readonly string[]> {
  const reader = new RecordReader();
  const lines: string[] = [];
  for await (const block of cluster.node("n1").backups.take(new AbortController().signal)) {
    for (const each of reader.push(block)) {
      const name = each.type === "key" ? each.key : each.type === "answer" ? each.resource : null;
      lines.push(...(name === null ? [] : [`${each.type} ${Buffer.from(name)}`]));
    }
  }
  return lines.sort();
}

/** Starts a cluster whose keys partly expire, and begins to add a shard. */
async function begin(heldStep: "arcs_release" | "arcs_purge") {
  const cluster = await startReady(3, { shards: 1 });
  const write = (name: string, at: number) =>
    cluster
      .node("n1")
      .router.execute(
        bytes(name),
        make.put(name, "v", { ttlMs: at % 3 === 0 ? 1e9 : null }),
        cluster.context("n1"),
        { key: name, fingerprint: "", client: "" },
      );
  await cluster.run("n1", () => Promise.all(names.map(write)), moveMs);
  const resume = holdBack(cluster, heldStep);
  const change = { type: "add", count: 1, request: "r" } as const;
  const { id } = await ask(cluster, "n1", (requests, until) => requests.reshape(change, until));
  await cluster.until(() => (jobOf(cluster, id).ring?.attempt ?? null) !== null, moveMs);
  await cluster.pass(500);
  return { cluster, id, resume };
}

for (const step of ["arcs_release", "arcs_purge"] as const) {
  test(`a backup before ${step} has each key once, although two shards have its row`, async () => {
    const { cluster, id, resume } = await begin(step);
    assert.deepEqual(await cluster.run("n1", () => saved(cluster), moveMs), expected);
    resume();
    assert.equal((await ended(cluster, id)).state, "done");
    assert.deepEqual(await cluster.run("n1", () => saved(cluster), moveMs), expected);
  });
}

test("a backup waits for keys that are released and not yet activated", async () => {
  const { cluster, resume } = await begin("arcs_release");
  const activate = holdBack(cluster, "arcs_store");
  resume();
  await cluster.until(() => cluster.node("n1").router.lastMove > 0, moveMs);
  let lines: readonly string[] | null = null;
  cluster.process("n1").loop.enter("io", () => void saved(cluster).then((all) => (lines = all)));
  await cluster.pass(2000);
  assert.equal(lines, null);
  activate();
  await cluster.until(() => lines !== null, moveMs);
  assert.deepEqual(lines, expected);
});
