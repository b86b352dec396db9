import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { freePorts } from "../../scripts/lib/free-ports.ts";
import { LocalCluster, type LocalClusterOptions } from "../../scripts/lib/local-cluster.ts";
import { lateOptimizing } from "./late-optimizing.ts";
import { limits } from "./limits.ts";

export { freePorts };

/** A running cluster of real processes in a new directory, with its output. */
export interface TestCluster {
  readonly cluster: LocalCluster;
  readonly urls: readonly string[];
  readonly directory: string;
  /** Last output lines of all nodes. Failed tests print them. */
  readonly lines: string[];
}

/** Work on the data directory before the first start and after the last stop. */
export interface DirectoryHooks {
  readonly prepare?: (directory: string) => Promise<void>;
  readonly cleanUp?: (directory: string) => Promise<void>;
}

/** Only `test/run.ts` sets this option, so a file that runs alone measures a usual node. */
const inheritedFlags = process.execArgv.filter((flag) => flag === lateOptimizing);
const linesMax = 400;
/** Maximum time until a node is ready. */
export const startMaxMs: number = limits.settleMs;
/**
 * Time after which the nodes of a finished test are killed. Nodes that stop together can wait ten
 * seconds for a successor. Most stop sooner, and only then do they save their compiled code.
 */
const stopMaxMs = 1000;

/** Starts a cluster as `startProcesses` does, and waits until it is ready. */
export async function startCluster(
  context: TestContext,
  options: Partial<LocalClusterOptions> & DirectoryHooks = {},
): Promise<TestCluster> {
  const started = await startProcesses(context, options);
  await started.cluster.ready(startMaxMs);
  return started;
}

/**
 * Starts a cluster on free ports. At the end of the test, stops the cluster and removes its data.
 */
export async function startProcesses(
  context: TestContext,
  { prepare, cleanUp, ...options }: Partial<LocalClusterOptions> & DirectoryHooks = {},
): Promise<TestCluster> {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-e2e-"));
  await prepare?.(directory);
  const lines: string[] = [];
  const nodes = options.nodes ?? 3;
  const cluster = new LocalCluster({
    nodes,
    shards: 8,
    replicationFactor: 3,
    basePort: await freePorts(nodes),
    peerBasePort: await freePorts(nodes),
    dataDirectory: directory,
    fresh: false,
    onLine: (id, line) => {
      lines.push(`${id} | ${line}`);
      if (lines.length > linesMax) {
        lines.shift();
      }
    },
    onExit: (id, how, expected) => {
      lines.push(`${id} ended: ${how}`);
      if (!expected) {
        context.diagnostic(`${id} ended unexpectedly: ${how}\n${lines.slice(-40).join("\n")}`);
      }
    },
    ...options,
    nodeFlagsOf: (id) => [...inheritedFlags, ...(options.nodeFlagsOf?.(id) ?? [])],
  });
  context.after(async () => {
    await end(cluster);
    await cleanUp?.(directory);
    await rm(directory, { recursive: true, force: true });
  });
  await cluster.start();
  return { cluster, urls: cluster.nodes.map((node) => node.url), directory, lines };
}

async function end(cluster: LocalCluster): Promise<void> {
  const stopped = cluster.stopAll();
  await Promise.race([stopped, delay(stopMaxMs, null, { ref: false })]);
  await Promise.all([stopped, ...cluster.nodes.map(({ id }) => cluster.kill(id))]);
}
