import { execFileSync } from "node:child_process";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { freePorts } from "../lib/free-ports.ts";
import { LocalCluster, type LocalClusterOptions } from "../lib/local-cluster.ts";
import { EtcdCluster, quotaBytes } from "./etcd-cluster.ts";
import type { Dialect } from "./load.ts";

/** A running store with three nodes: Flotilla, etcd or Consul. */
export interface Store {
  readonly dialect: Dialect;
  readonly urls: readonly string[];
  readonly pids: () => readonly number[];
}

/** Settings of a Flotilla cluster. */
export interface FlotillaOptions {
  readonly directory: string;
  /** Number of nodes. 3 by default. */
  readonly nodes?: number;
  readonly shards: number;
  /** By default, every node has every shard. */
  readonly replicationFactor?: number;
  /** Additional command-line flags for every node. */
  readonly flags?: readonly string[];
  /** Another checkout of Flotilla, whose code the nodes run. */
  readonly checkout?: string | undefined;
  readonly cluster?: Pick<LocalClusterOptions, "ids" | "founders" | "flagsOf">;
  /** Whether the first node opens the debugger port `inspectorPort`. */
  readonly isInspected?: boolean;
  /** The etcd port of the first node, by the name of the namespace. */
  readonly etcdBasePorts?: Readonly<Record<string, number>>;
  /** Whether a namespace or etcd keeps its history. By default, it is compacted after 30 s. */
  readonly keepsHistory?: boolean;
}

/** Debugger port of the first node. */
export const inspectorPort = 18_099;

/** Lets all threads of a store run on the first processor only. */
export function pin(store: Store): void {
  for (const pid of store.pids()) {
    execFileSync("taskset", ["--all-tasks", "--cpu-list", "--pid", "0", String(pid)]);
  }
}

/**
 * Starts a new cluster and calls `use`. Afterwards, stops the cluster, even if `use` has failed.
 */
export async function withFlotilla<T>(
  options: FlotillaOptions,
  use: (store: Store, cluster: LocalCluster) => Promise<T>,
): Promise<T> {
  const { directory, nodes = 3, shards, flags, isInspected } = options;
  const cluster = new LocalCluster({
    ...options.cluster,
    nodes,
    shards,
    replicationFactor: options.replicationFactor ?? nodes,
    basePort: await freePorts(nodes),
    peerBasePort: await freePorts(nodes),
    etcdBasePorts: options.etcdBasePorts ?? {},
    dataDirectory: join(directory, "flotilla"),
    fresh: true,
    flags: flags ?? [],
    mainFileOf: () => (options.checkout ? join(options.checkout, "server", "main.ts") : null),
    nodeFlagsOf: (id) =>
      isInspected === true && id === "n1" ? [`--inspect=127.0.0.1:${inspectorPort}`] : [],
    onExit: (id, how, expected) => {
      if (!expected) {
        console.error(`${id} has ended: ${how}`);
      }
    },
  });
  const killAll = (): void => {
    for (const { pid } of cluster.nodes) {
      if (pid !== null) {
        process.kill(pid, "SIGKILL");
      }
    }
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  };
  // If the program is interrupted, kill the nodes and remove their data.
  process.prependOnceListener("exit", killAll);
  try {
    await cluster.start();
    await cluster.ready(Math.max(120_000, 10_000 * nodes));
    return await use(
      {
        dialect: "flotilla",
        urls: cluster.nodes.map((node) => node.url),
        pids: () => cluster.nodes.map((node) => node.pid ?? 0),
      },
      cluster,
    );
  } finally {
    await cluster.stopAll();
    process.off("exit", killAll);
  }
}

/** Like `withFlotilla`, but the store is a namespace, at the etcd ports of three nodes. */
export async function withNamespace<T>(
  options: Pick<FlotillaOptions, "directory" | "isInspected" | "keepsHistory">,
  use: (store: Store) => Promise<T>,
): Promise<T> {
  const port = await freePorts(3);
  return withFlotilla(
    { ...options, shards: 1, etcdBasePorts: { default: port } },
    async (native) => {
      await createNamespace(native, options.keepsHistory ?? false);
      const urls = native.urls.map((_, at) => `http://127.0.0.1:${port + at}`);
      return use({ ...native, dialect: "etcd", urls });
    },
  );
}

/** Creates the namespace. It has the quota and the history of `EtcdCluster`. */
export async function createNamespace(
  { urls: [url] }: Store,
  keepsHistory: boolean,
): Promise<void> {
  for (let attempt = 1; ; attempt += 1) {
    const response = await fetch(`${url}/v1/namespaces/default`, {
      method: "PUT",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({
        quota_bytes: quotaBytes,
        ...(keepsHistory ? {} : { history_seconds: 30 }),
      }),
    });
    const answer = await response.text();
    if (response.ok) {
      return;
    }
    // 504 means that the namespace exists, but is not open yet.
    if (response.status !== 504 || attempt === 10) {
      throw new Error(`the namespace was not created: ${answer}`);
    }
  }
}

/**
 * Starts a new etcd cluster and calls `use`. Afterwards, stops the cluster, even if `use` has
 * failed.
 */
export async function withEtcd<T>(
  {
    directory,
    nodes = 3,
    keepsHistory,
    quota = quotaBytes,
  }: Pick<FlotillaOptions, "directory" | "nodes" | "keepsHistory"> & { readonly quota?: number },
  use: (store: Store, cluster: EtcdCluster) => Promise<T>,
): Promise<T> {
  const etcd = new EtcdCluster(join(directory, "etcd"), await freePorts(2 * nodes), nodes);
  const kill = (): void => etcd.kill();
  process.prependOnceListener("exit", kill);
  try {
    await etcd.start(keepsHistory, quota);
    return await use({ dialect: "etcd", urls: etcd.urls, pids: () => etcd.pids }, etcd);
  } finally {
    await etcd.stop();
    process.off("exit", kill);
  }
}
