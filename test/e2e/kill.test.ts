import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Writers } from "../support/writers.ts";

test("kill -9 of each node in turn under load loses no acknowledged write", async (context) => {
  const { cluster, lines } = await startCluster(context);
  let down = "";
  await using writers = new Writers({
    writers: 4,
    // Write each key only once, because a later write would hide the loss of an earlier write.
    keyOf: (writer, count) => `writer-${writer}-${count}`,
    urls: () => cluster.nodes.filter((node) => node.id !== down).map((node) => node.url),
    pauseMs: 0,
  });
  for (const { id } of cluster.nodes) {
    const before = writers.count;
    await writersProgress(writers, before + 50);
    down = id;
    const killedMs = performance.now();
    await cluster.kill(id);
    await writersProgress(writers, writers.count + 200);
    context.diagnostic(
      `${id} killed: 200 writes later after ${Math.round(performance.now() - killedMs)} ms`,
    );
    await writers.restarts.start(cluster, id);
    down = "";
  }
  await writers.stop();
  const longestGapMs = writers.longestGapMs(0);
  context.diagnostic(
    `${writers.count} acknowledged, ${writers.failures.length} not, ` +
      `longest time without a write of one client ${Math.round(longestGapMs)} ms`,
  );
  for (const { url, id } of cluster.nodes) {
    assert.deepEqual(await writers.lostAt(url), [], `lost, read through ${id}`);
  }
  assert.ok(
    longestGapMs < 20_000,
    `no writes for ${longestGapMs} ms\n${lines.slice(-60).join("\n")}`,
  );
});

/** Resolves when the writers have `count` acknowledged writes in total. */
async function writersProgress(writers: Writers, count: number): Promise<void> {
  await eventually(`${count} writes`, limits.settleMs, async () => writers.count >= count || null);
}
