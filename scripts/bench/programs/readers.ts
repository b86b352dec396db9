import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { freePorts } from "../../lib/free-ports.ts";
import { LocalCluster } from "../../lib/local-cluster.ts";
import { preload } from "../preload.ts";
import { prefixOfEachShard, SteadyClients } from "../steady-clients.ts";
import { ms } from "../table.ts";

/**
 * Compares the requests to three voters in three periods: without a reader, with a reader, and
 * while the reader's process is frozen. Half of the requests are writes.
 */

const { values } = parseArgs({
  options: {
    clients: { type: "string", default: "64" },
    rate: { type: "string", default: "0" },
    seconds: { type: "string", default: "20" },
  },
});

const shards = 8;
const keysOfEach = 1000;
const valueBytes = 100;
const readyMaxMs = 120_000;
const seconds = Number(values.seconds);
const dataDirectory = await mkdtemp(join(tmpdir(), "flotilla-readers-"));
const basePort = await freePorts(8);
const cluster = new LocalCluster({
  nodes: 3,
  shards,
  replicationFactor: 3,
  basePort,
  peerBasePort: basePort + 4,
  dataDirectory,
  fresh: true,
});

async function measure(clients: SteadyClients, name: string): Promise<void> {
  const [fromMs, failed] = [performance.now(), clients.failures.length];
  await delay(1000 * seconds);
  const { requests, p50Ms, p99Ms, blockedMaxMs } = clients.between(fromMs, performance.now());
  const times = [p50Ms, p99Ms, blockedMaxMs].map((each) => ms(each));
  const cells = [name, Math.round(requests / seconds), ...times, clients.failures.length - failed];
  console.log(`| ${cells.join(" | ")} |`);
}

try {
  await cluster.start();
  await cluster.ready(readyMaxMs);
  const urls = cluster.nodes.map(({ url }) => url);
  const prefixes = await prefixOfEachShard(urls[0] ?? "", shards);
  const store = { dialect: "flotilla", urls, pids: () => [] } as const;
  for (const prefix of prefixes) {
    await preload(store, { prefix, from: 1, to: keysOfEach, valueBytes });
  }
  const clients = new SteadyClients({
    clients: Number(values.clients),
    rate: Number(values.rate),
    prefixes,
    keysOfEach,
    valueBytes,
    urls: () => urls,
  });
  // The first period only warms the nodes up.
  await delay(1000 * seconds);
  console.log("| reader | requests/s | p50 | p99 | longest write pause | failed |");
  console.log("| --- | ---: | ---: | ---: | ---: | ---: |");
  await measure(clients, "none");
  const { id } = await cluster.add("reader");
  await cluster.ready(readyMaxMs, [id]);
  await measure(clients, "running");
  cluster.pause(id);
  await measure(clients, "frozen");
  await clients.stop();
} finally {
  await cluster.stopAll();
  await rm(dataDirectory, { recursive: true, force: true });
}
