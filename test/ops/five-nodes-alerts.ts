import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, rm, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { clusterSeenBy, keyOfEachShard } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Writers } from "../support/writers.ts";
import { whyNoProgram } from "./support/debian-program.ts";
import { PrometheusServer } from "./support/prometheus-server.ts";

// `npm run test:alerts` breaks a cluster of five nodes in five ways, and checks with a real
// Prometheus which alerts fire. All times in the rules are divided by SPEED.

const speed = Number(process.env["SPEED"] ?? 10);
const run = promisify(execFile);
const MiB = 1024 * 1024;

/** Alerts that depend on the speed of the machine that runs the test. */
const ofTheMachine =
  "FlotillaSyncSlow|FlotillaCommitSlow|FlotillaEventLoopBlocked|FlotillaFailoverSlow|FlotillaLeaderFlapping|FlotillaRestarting|FlotillaDiskFullSoon";
const firing = `count by (alertname) (ALERTS{alertstate="firing",alertname!~"${ofTheMachine}"})`;

test("five nodes raise the right alerts, and only those", async (context) => {
  const reason = await whyNoProgram("prometheus");
  if (reason !== null) {
    context.skip(reason);
    return;
  }
  const down = new Set<string>();
  const { cluster, directory, urls } = await startCluster(context, {
    nodes: 5,
    shards: 16,
    prepare: async (dataDirectory) => {
      // The disk of n5 is small, so that it can be filled.
      const path = join(dataDirectory, "n5");
      await mkdir(path, { recursive: true });
      await run("mount", ["-t", "tmpfs", "-o", "size=256m", "tmpfs", path]);
    },
    cleanUp: async (dataDirectory) => {
      await run("umount", [join(dataDirectory, "n5")]);
    },
  });
  const prometheus = await PrometheusServer.start(
    new Map(cluster.nodes.map(({ id, http }) => [id, http])),
    speed,
  );
  context.after(() => prometheus.stop());
  const keys = [...(await keyOfEachShard(urls[0] ?? "")).values()];
  const writers = new Writers({
    writers: keys.length,
    keyOf: (writer) => keys[writer] ?? "",
    urls: () => cluster.nodes.filter(({ id }) => !down.has(id)).map(({ url }) => url),
    pauseMs: 200,
  });
  context.after(() => writers.stop());
  const alerts = async (): Promise<string> => {
    const results = await prometheus.query(firing);
    return results
      .map(({ metric }) => metric["alertname"]?.replace("Flotilla", "") ?? "")
      .sort()
      .join(" ");
  };
  const settled = async (what: string, expected: string): Promise<void> => {
    await eventually(`${what}: ${expected || "no alert"}`, limits.settleMs / speed, async () =>
      (await alerts()) === expected ? true : null,
    ).catch(async (error: unknown) => {
      const active = await prometheus.query("time() - ALERTS_FOR_STATE");
      const lines = active.map(
        ({ metric: { alertname, instance, shard }, value: [, seconds] }) =>
          `${alertname} ${instance ?? ""} ${shard ?? ""} for ${seconds} s`,
      );
      throw new Error([String(error), ...lines, ...writers.failures.slice(-5)].join("\n"));
    });
    context.diagnostic(`${what}: ${expected || "no alert"}`);
  };
  const { shards } = await clusterSeenBy(urls[0] ?? "");
  assert.ok(shards.some(({ voters }) => voters.includes("n1") && voters.includes("n2")));

  await eventually("Prometheus has seen all nodes", limits.settleMs, async () =>
    (await prometheus.query("flotilla:up == 1")).length === 5 ? true : null,
  );
  await settled("all nodes work", "");
  const stopping = {
    "one node is down": [["n1"], "NodeDown QuorumAtRisk"],
    "two nodes are down": [["n1", "n2"], "Errors NodeDown QuorumAtRisk ShardWithoutLeader"],
    "three nodes are down": [
      ["n1", "n2", "n3"],
      "Errors NodeDown QuorumAtRisk QuorumLost ShardWithoutLeader",
    ],
  } as const;
  for (const [what, [ids, expected]] of Object.entries(stopping)) {
    for (const id of ids) {
      down.add(id);
      await cluster.kill(id);
    }
    await settled(what, expected);
    for (const id of ids) {
      await cluster.restart(id);
    }
    await cluster.ready(limits.settleMs, [...ids]);
    down.clear();
    await settled("they are back", "");
  }

  down.add("n2");
  cluster.pause("n2");
  await settled("one node is frozen", "NodeDown QuorumAtRisk");
  cluster.resume("n2");
  down.clear();
  await settled("it continues", "");

  const disk = join(directory, "n5");
  const filler = join(disk, "filler");
  const { bavail, bsize } = await statfs(disk);
  await writeFile(filler, Buffer.alloc(bavail * bsize - 40 * MiB));
  await settled("one disk is full", "DiskFull");
  await rm(filler);
  await settled("it has space again", "");
});
