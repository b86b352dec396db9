import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { FaultyNetwork } from "../chaos/network.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { freePorts, startProcesses } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";

const promisedMs = 30_000;
const skip = process.platform !== "linux" && "the proxies need Linux";

test("a node that is 70 ms away leads only if its zone is named", { skip }, async (context) => {
  const firstPort = await freePorts(3);
  const portOf = (id: string): number => firstPort + Number(id.slice(1)) - 1;
  const peerAddressOf = (id: string): string => `127.0.0.1:${portOf(id)}`;
  const { cluster, urls } = await startProcesses(context, {
    zones: ["eu", "us", "eu"],
    peerAddressOf,
    flagsOf: (id) => [`--peer-advertise=${peerAddressOf(id)}`],
  });
  const proxied = cluster.nodes.map((node) => ({
    id: node.id,
    port: Number(node.peer.split(":")[1]),
    publicPort: portOf(node.id),
    pid: () => node.pid,
  }));
  const network = new FaultyNetwork(proxied, new Prng(1));
  context.after(() => network.close());
  for (const id of ["n1", "n3"]) {
    network.change(id, "n2", { delayMsMin: 35, delayMsMax: 35 });
    network.change("n2", id, { delayMsMin: 35, delayMsMax: 35 });
  }
  await Promise.all(network.ids.map((id) => network.up(id)));
  await cluster.ready(limits.settleMs);
  const [url = "", farUrl = ""] = urls;
  const untilLedBy = (ids: readonly string[], withinMs: number) =>
    eventually(`all leaders on ${ids.join(" or ")}`, withinMs, async () => {
      const { shards } = await clusterSeenBy(farUrl);
      return shards.every(({ leader }) => ids.includes(leader ?? "")) || null;
    });

  // n2 is next in the election order, and without n1 it is as near a majority as n3.
  await untilLedBy(["n1"], limits.settleMs);
  await cluster.kill("n1");
  await eventually("a leadership on n2", limits.settleMs, async () => {
    return (await clusterSeenBy(farUrl)).shards.some(({ leader }) => leader === "n2") || null;
  });
  await cluster.restart("n1");
  const restartedMs = performance.now();
  await untilLedBy(["n1", "n3"], promisedMs);
  context.diagnostic(`n2 led nothing after ${Math.round(performance.now() - restartedMs)} ms`);
  const metrics = await (await fetch(`${farUrl}/metrics`)).text();
  assert.match(metrics, /raft_leadership_transfers_total\{.*reason="near".*\} [1-9]/);

  await using client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  await client.cluster.setLeaderZones(["us"]);
  assert.deepEqual(await client.cluster.leaderZones(), ["us"]);
  await untilLedBy(["n2"], promisedMs);
});
