import { randomInt } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { LocalCluster, type LocalClusterOptions } from "../../scripts/lib/local-cluster.ts";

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

const linesMax = 400;
/**
 * Maximum time until a new cluster is ready. This usually takes a second, but much longer if the
 * machine runs other tests at the same time.
 */
const startMaxMs = 120_000;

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
  });
  context.after(async () => {
    await cluster.stopAll();
    await cleanUp?.(directory);
    await rm(directory, { recursive: true, force: true });
  });
  await cluster.start();
  return { cluster, urls: cluster.nodes.map((node) => node.url), directory, lines };
}

/**
 * The ports of tests are divided into blocks. The kernel takes ports for outgoing connections from
 * a higher range, so no client can occupy one of these ports.
 */
const ports = { first: 10_000, perBlock: 200, blocks: 100 };
/** Unused ports after each range, because nodes that join a cluster later take them. */
const gap = 5;
let ownBlock: Promise<number> | undefined;
let nextOffset = 1;

/**
 * Returns the first of `count` consecutive free ports. They come from a block that belongs to this
 * process, so another test file cannot take the port of a node that is down for a moment.
 */
export async function freePorts(count: number): Promise<number> {
  const block = await (ownBlock ??= claimBlock());
  for (let attempt = 0; attempt < ports.perBlock; attempt += 1) {
    const offset = nextOffset + count + gap > ports.perBlock ? 1 : nextOffset;
    nextOffset = offset + count + gap;
    const first = block + offset;
    const areFree = await Promise.all(Array.from({ length: count }, (_, at) => isFree(first + at)));
    if (areFree.every(Boolean)) {
      return first;
    }
  }
  throw new Error("no free ports");
}

/** Claims a block by listening on its first port until this process ends. Returns that port. */
async function claimBlock(): Promise<number> {
  for (let attempt = 0; attempt < 10 * ports.blocks; attempt += 1) {
    const first = ports.first + ports.perBlock * randomInt(ports.blocks);
    if ((await listenOn(first)) !== null) {
      return first;
    }
  }
  throw new Error("no free block of ports");
}

async function isFree(port: number): Promise<boolean> {
  const server = await listenOn(port);
  await server?.[Symbol.asyncDispose]();
  return server !== null;
}

function listenOn(port: number): Promise<Server | null> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(null));
    server.listen(port, "127.0.0.1", () => resolve(server.unref()));
  });
}
