import assert from "node:assert/strict";
import { test } from "node:test";
import { busiestLeader, clusterSeenBy } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/** A line of a node's log. */
interface Line {
  readonly node: string;
  readonly level: string;
  readonly msg: string;
}

test("nodes log one line for each event that a person cares about", async (context) => {
  const lines: Line[] = [];
  const { cluster, urls } = await startCluster(context, {
    flags: ["--log-format=json"],
    onLine: (_id, line) => lines.push(JSON.parse(line) as Line),
  });
  // These lines depend on the speed of the machine: a node may start slowly or stall, and the
  // leaderships may gather before the next step of the test. The comparison of the rows ends
  // in the background.
  const timed =
    /^(waiting for the other nodes|handing over shards|this process was paused|still no connection|compared the rows)/;
  const linesOf = (id: string): readonly string[] =>
    lines
      .filter(({ node, msg }) => node === id && !timed.test(msg))
      .map(({ level, msg }) => `${level}: ${msg}`);
  const logged = (id: string, message: string): Promise<true> =>
    eventually(`${id} logs "${message}"`, limits.settleMs, () =>
      Promise.resolve(linesOf(id).some((line) => line.includes(message)) || null),
    );
  for (const { id } of cluster.nodes) {
    await logged(id, "node started");
    assert.deepEqual(linesOf(id), [
      "info: starting",
      "info: founding the cluster",
      "info: node started",
    ]);
  }

  const othersThan = (id: string): readonly string[] =>
    cluster.nodes.map((node) => node.id).filter((other) => other !== id);

  const { id: killed } = busiestLeader(await clusterSeenBy(urls[0] ?? ""));
  lines.length = 0;
  await cluster.kill(killed);
  await Promise.all(othersThan(killed).map((id) => logged(id, "lost a node")));
  await cluster.restart(killed);
  await cluster.ready(limits.settleMs, [killed]);
  await Promise.all(othersThan(killed).map((id) => logged(id, "is back")));
  for (const id of othersThan(killed)) {
    assert.deepEqual(linesOf(id), [
      "info: lost a node; all shards that it led have a new leader",
      "info: a lost node is back",
    ]);
  }
  assert.deepEqual(linesOf(killed), ["info: starting", "info: node started"]);

  const { id: stopped } = busiestLeader(await clusterSeenBy(urls[0] ?? ""));
  lines.length = 0;
  await cluster.restart(stopped);
  await cluster.ready(limits.settleMs, [stopped]);
  await Promise.all(othersThan(stopped).map((id) => logged(id, "is back")));
  for (const id of othersThan(stopped)) {
    // The stopped node hands over its leaderships before it ends, so the rest of the message about
    // its loss can vary.
    assert.match(linesOf(id).join(), /^info: lost a node; [^,]+,info: a lost node is back$/);
  }
  const own = ["info: stopping", "info: node stopped", "info: starting", "info: node started"];
  assert.deepEqual(linesOf(stopped), own);
});
