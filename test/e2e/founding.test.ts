import assert from "node:assert/strict";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { startProcesses } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";

const runs = Number(process.env["RUNS"] ?? 3);

/** Maximum time between the first log line and the moment when the test wipes a directory. */
const youthMs = 2000;

/**
 * Waits for the first log line of a node. The test counts time from this line, because starting the
 * processes takes longer than founding a cluster.
 */
async function firstSign(lines: readonly string[]): Promise<void> {
  while (lines.length === 0) {
    await delay(5);
  }
}

for (let run = 0; run < runs; run++) {
  test(`a directory that is wiped while its cluster is founded leaves one cluster (SEED=${seed + run})`, async (context) => {
    const random = new Prng(seed + run);
    const { cluster, directory, lines } = await startProcesses(context, { shards: 2 });
    const wipedMs = random.next() * random.pick([50, 300, youthMs]);
    const { id } = random.pick(cluster.nodes);
    await firstSign(lines);
    await delay(wipedMs);
    await cluster.kill(id);
    await rm(join(directory, id), { recursive: true, force: true });
    await cluster.restart(id);
    const what = `${id} was wiped after ${wipedMs.toFixed(0)} ms`;
    context.diagnostic(what);
    await cluster.ready(limits.settleMs).catch((error: unknown) => {
      assert.fail(`${what}: ${String(error)}\n${lines.join("\n")}`);
    });
    const seen = await Promise.all(
      cluster.nodes.map(async ({ url }, at) => {
        const put = await fetch(`${url}/v1/kv/from${at}`, { method: "PUT", body: id });
        assert.equal(put.status, 201, `${what}: ${await put.text()}`);
        const response = await fetch(`${url}/v1/cluster`);
        const { cluster_id: clusterId } = (await response.json()) as { cluster_id: string };
        return clusterId;
      }),
    );
    assert.equal(new Set(seen).size, 1, `${what}: ${seen.join(", ")}\n${lines.join("\n")}`);
    const [url] = cluster.nodes.map((node) => node.url);
    for (const at of cluster.nodes.keys()) {
      assert.equal(await (await fetch(`${url}/v1/kv/from${at}`)).text(), id);
    }
  });
}
