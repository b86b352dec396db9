import { randomBytes, randomInt } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { Agent, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import type { ClusterBody } from "../../../cluster/health/cluster-body.ts";
import { freePorts } from "../../lib/free-ports.ts";
import { LocalCluster } from "../../lib/local-cluster.ts";

/**
 * Measures the best rate of writes of 64 KiB. Then clients write at a share of that rate, while a
 * follower is down and while it catches up. Exits with code 1 if it does not catch up.
 */

const { values } = parseArgs({
  options: {
    "down-seconds": { type: "string", default: "60" },
    "limit-seconds": { type: "string", default: "300" },
    share: { type: "string", default: "0.5" },
    rate: { type: "string" },
    keys: { type: "string", default: "10000" },
    "log-disk-bytes": { type: "string", default: "1GiB" },
    verbose: { type: "boolean", default: false },
  },
});
const valueBytes = 64 * 1024;
const clients = 32;
const noise = randomBytes(256 * valueBytes);
const agent = new Agent({ keepAlive: true });
const counts = { written: 0, failed: 0 };

const directory = await mkdtemp(join(tmpdir(), "flotilla-catch-up-"));
const cluster = new LocalCluster({
  nodes: 3,
  shards: 8,
  replicationFactor: 3,
  basePort: await freePorts(3),
  peerBasePort: await freePorts(3),
  dataDirectory: directory,
  fresh: false,
  flags: [`--log-disk-bytes=${values["log-disk-bytes"]}`],
  onLine: (id, line) => values.verbose && console.log(`${id} | ${line}`),
});

try {
  await cluster.start();
  await cluster.ready(60_000);
  await during(Infinity, await leaderUrl(), "warming up", () => delay(8000));
  const best = await during(Infinity, await leaderUrl(), "best rate", () => delay(10_000));
  const url = await leaderUrl();
  const follower = cluster.nodes.findLast((node) => node.url !== url)?.id ?? "";
  const rate = Number(values.rate ?? best * Number(values.share));
  await cluster.kill(follower);
  const downMs = 1000 * Number(values["down-seconds"]);
  await during(rate, url, `${follower} is down`, () => delay(downMs));
  await during(rate, url, `${follower} catches up`, () => catchUp(follower));
} finally {
  agent.destroy();
  await Promise.all(cluster.nodes.map(({ id }) => cluster.kill(id)));
  await rm(directory, { recursive: true, force: true });
}

/** Writes at up to `rate` per second until `work` ends. Prints and returns the rate achieved. */
async function during(rate: number, url: string, name: string, work: () => Promise<void>) {
  const [before, startMs] = [{ ...counts }, performance.now()];
  const state = { isOver: false, sent: 0 };
  const writers = Array.from({ length: clients }, async () => {
    while (!state.isOver) {
      const waitMs = startMs + (1000 * state.sent++) / rate - performance.now();
      if (waitMs > 0) {
        await delay(waitMs);
      }
      counts[(await put(url)) ? "written" : "failed"] += 1;
    }
  });
  await work().finally(() => (state.isOver = true));
  await Promise.all(writers);
  const seconds = (performance.now() - startMs) / 1000;
  const achieved = (counts.written - before.written) / seconds;
  const failed = counts.failed - before.failed;
  console.log(
    `${name}: ${seconds.toFixed(1)} s, ${achieved.toFixed(0)} writes/s, ${failed} failed`,
  );
  return achieved;
}

function put(url: string): Promise<boolean> {
  const at = randomInt(noise.length - valueBytes);
  const target = `${url}/v1/kv/k${randomInt(Number(values.keys))}`;
  return new Promise((resolve) => {
    request(target, { method: "PUT", agent }, (answer) => {
      answer.resume();
      resolve((answer.statusCode ?? 500) < 300);
    })
      .on("error", () => resolve(false))
      .end(noise.subarray(at, at + valueBytes));
  });
}

/** Starts a node, and waits until it has applied all that the others had a second before. */
async function catchUp(id: string): Promise<void> {
  const endMs = performance.now() + 1000 * Number(values["limit-seconds"]);
  const urlsOf = (isIt: boolean) =>
    cluster.nodes.filter((node) => (node.id === id) === isIt).map(({ url }) => url);
  await cluster.restart(id);
  for (let round = 1; performance.now() < endMs; round += 1) {
    const goals = await Promise.all(urlsOf(false).map(appliedOn));
    await delay(1000);
    const own = await appliedOn(urlsOf(true).join());
    const lags = goals.map((goal) =>
      goal.reduce((sum, index, at) => sum + Math.max(0, index - (own[at] ?? 0)), 0),
    );
    if (goals.every((goal) => goal.length > 0) && Math.max(...lags) === 0) {
      return;
    }
    if (round % 5 === 0) {
      console.log(`  ${Math.max(...lags)} entries behind`);
    }
  }
  console.log(`${id} has not caught up`);
  process.exitCode = 1;
}

async function shardsOn(url: string): Promise<ClusterBody["shards"]> {
  const answer = await fetch(`${url}/v1/cluster`).catch(() => null);
  return answer?.ok === true ? ((await answer.json()) as ClusterBody).shards : [];
}

async function appliedOn(url: string): Promise<readonly number[]> {
  return (await shardsOn(url)).map(({ local }) => Number(local?.applied_index ?? 0));
}

/** Returns the address of the node that leads most shards. */
async function leaderUrl(): Promise<string> {
  const shards = await shardsOn(cluster.nodes[0]?.url ?? "");
  const led = (id: string): number => shards.filter(({ leader }) => leader === id).length;
  return cluster.nodes.toSorted((a, b) => led(b.id) - led(a.id))[0]?.url ?? "";
}
