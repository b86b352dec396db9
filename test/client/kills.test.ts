import assert from "node:assert/strict";
import { test } from "node:test";
import { Caller } from "../../client/connection/caller.ts";
import { FlotillaClient } from "../../client/api/flotilla.ts";
import { NodeTransport } from "../../client/connection/transport/node-transport.ts";
import type { HttpAnswer, HttpRequest } from "../../client/connection/transport/transport.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runKills } from "./kill-run.ts";

/** `KILLS=10 node --test test/client/kills.test.ts` kills more nodes than the default. */
const kills = Number(process.env["KILLS"] ?? 2);
const callers = 64;

test("With a cluster of three nodes,", async (context) => {
  const { cluster } = await startCluster(context);

  await context.test("writes go to the leader of their key", async () => {
    const transport = new RecordingTransport();
    const [first] = cluster.nodes;
    const caller = new Caller(transport, { endpoints: first?.url ?? "" });
    await using client = new FlotillaClient(caller);
    // Each request of `learn` has one attempt of a second.
    await eventually("the discovery of all nodes", limits.settleMs, async () => {
      await caller.endpoints.learn();
      return caller.endpoints.urls.length === cluster.nodes.length || null;
    });
    for (let key = 0; key < 50; key++) {
      await client.put(`key-${key}`, key);
    }
    const nodes = new Map(cluster.nodes.map(({ url, id }) => [url, id]));
    const direct = transport.writes.filter(({ url, servedBy }) => nodes.get(url) === servedBy);
    assert.equal(transport.writes.length, 50);
    // The leader of a shard can change during the test, so a few writes may reach another node
    // first.
    assert.ok(direct.length >= 40, `${direct.length} of 50 writes went to the leader`);
  });

  await context.test(
    `${callers} callers notice only a delay when nodes are killed`,
    async (own) => {
      const report = await runKills(cluster, { callers, kills });
      const calls = [...report.acknowledged.values()].reduce((sum, count) => sum + count, 0);
      own.diagnostic(
        `${kills} kills, ${calls} increments, ${report.unknown} unknown, longest call ${Math.round(report.longestCallMs)} ms`,
      );
      assert.deepEqual(report.broken, []);
      assert.deepEqual(report.watchErrors, []);
      assert.deepEqual(
        [...report.values].sort(),
        [...report.acknowledged].sort(),
        "each counter must equal its acknowledged increments",
      );
    },
  );
});

/** Records for each successful write the node that received it, and the node that served it. */
class RecordingTransport extends NodeTransport {
  readonly writes: { readonly url: string; readonly servedBy: string | null }[] = [];

  override async send(request: HttpRequest, signal: AbortSignal): Promise<HttpAnswer> {
    const answer = await super.send(request, signal);
    if (request.method === "PUT" && answer.status < 300) {
      const { origin } = new URL(request.url);
      this.writes.push({ url: origin, servedBy: answer.header("flotilla-served-by") });
    }
    return answer;
  }
}
