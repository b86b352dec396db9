import { join } from "node:path";
import type { TestContext } from "node:test";
import type { LocalCluster } from "../../../scripts/lib/local-cluster.ts";
import { freePorts, startCluster } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { type Ended, run } from "../../support/run.ts";
import { pathOf, type Programs } from "./programs.ts";

/** A cluster whose nodes serve the namespace `default`. */
export interface Served {
  readonly cluster: LocalCluster;
  /** The etcd port of each node, as `host:port`. */
  readonly endpoints: readonly string[];
}

/** Starts Flotilla, and waits until each node answers reads on its etcd port. */
export async function startFlotilla(
  context: TestContext,
  nodes: number,
  replicationFactor = nodes,
  flags: readonly string[] = [],
): Promise<Served> {
  const etcdBasePort = await freePorts(nodes);
  const options = {
    nodes,
    shards: 1,
    replicationFactor,
    flags,
    etcdBasePorts: { default: etcdBasePort },
  };
  const { cluster } = await startCluster(context, options);
  const endpoints = cluster.nodes.map((_, at) => `127.0.0.1:${etcdBasePort + at}`);
  for (const endpoint of endpoints) {
    await untilReadable(endpoint);
  }
  return { cluster, endpoints };
}

/** Starts a real etcd with one member. Resolves to its endpoint when it answers reads. */
export async function startEtcd(programs: Programs): Promise<string> {
  const port = await freePorts(2);
  const [client, peer] = [`http://127.0.0.1:${port}`, `http://127.0.0.1:${port + 1}`];
  programs.start(pathOf("etcd"), [
    `--data-dir=${join(programs.directory, "etcd")}`,
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=default=${peer}`,
    "--unsafe-no-fsync",
    "--log-level=error",
  ]);
  await untilReadable(`127.0.0.1:${port}`);
  return `127.0.0.1:${port}`;
}

/** Waits until an endpoint answers a linearizable read. */
export async function untilReadable(endpoint: string): Promise<void> {
  await eventually(`a read at ${endpoint}`, limits.settleMs, async () => {
    const body = JSON.stringify({ key: btoa("any") });
    const response = await fetch(`http://${endpoint}/v3/kv/range`, { method: "POST", body });
    const text = await response.text();
    if (!response.ok) {
      throw new Error(text);
    }
    return true;
  });
}

/** Returns the flags with which etcdctl reaches these endpoints, even on a busy machine. */
export function etcdctlFlags(endpoints: readonly string[]): readonly string[] {
  return [`--endpoints=${endpoints.join(",")}`, "--dial-timeout=60s", "--command-timeout=60s"];
}

/** Runs etcdctl to its end. */
export function etcdctl(endpoints: readonly string[], ...args: string[]): Promise<Ended> {
  const options = { env: { PATH: process.env["PATH"] }, timeoutMs: limits.settleMs };
  return run(pathOf("etcd", "etcdctl"), [...etcdctlFlags(endpoints), ...args], options);
}
