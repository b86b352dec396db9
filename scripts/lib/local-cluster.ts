import { spawn, type ChildProcess } from "node:child_process";
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { get } from "node:http";
import { get as getWithTls } from "node:https";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { formatAddress } from "../../cluster/transport/probe.ts";
import { findBundle } from "../../server/launcher/bundles.mjs";
import { compileCacheFolder } from "../../server/launcher/folders.mjs";
import { allocatorEnvironment } from "./allocator.ts";
import { endChild } from "./end-child.ts";

/** Main file of a node, which runs its bundle. */
const suffix = import.meta.url.endsWith(".ts") ? "mjs" : "js";
const mainFile = fileURLToPath(new URL(`../../server/main.${suffix}`, import.meta.url));

/**
 * Options of Node.js for every node. package.json and the Dockerfile contain the same options, and
 * server/base/runtime/engine.ts gives their reasons.
 */
export const nodeFlags: readonly string[] = ["--max-semi-space-size=16"];

/** Settings of a local cluster. */
export interface LocalClusterOptions {
  readonly nodes: number;
  /**
   * Number of nodes that create the cluster. The others join it. By default, all nodes create it.
   */
  readonly founders?: number;
  /** Ids of the nodes. By default, n1, n2 and so on. */
  readonly ids?: readonly string[];
  /** Null passes no flag. Nodes warn of a flag whose value the cluster has changed. */
  readonly shards: number | null;
  readonly replicationFactor: number | null;
  /** IP address on which the nodes listen. By default, 127.0.0.1. */
  readonly host?: string;
  /** Returns the IP address of one node, if the nodes have different ones. */
  readonly hostOf?: (id: string) => string;
  /** Returns a command that replaces itself with the node's program, as `nsenter` does. */
  readonly launcherOf?: (id: string) => readonly string[];
  /** First HTTP port. Node i listens on port `basePort` + i - 1. */
  readonly basePort: number;
  readonly peerBasePort: number;
  /** Port that all nodes share. Each connection goes to one of them. */
  readonly sharedPort?: number;
  /** First port for clients of etcd, by the name of the namespace. Each node takes the next. */
  readonly etcdBasePorts?: Readonly<Record<string, number>>;
  readonly dataDirectory: string;
  /** Whether to delete the data directory before the first start. */
  readonly fresh: boolean;
  /** Folder that `npm run certs` has written. The nodes then use TLS. */
  readonly certificates?: string;
  /** Zones of the nodes. With fewer zones than nodes, the list is repeated. */
  readonly zones?: readonly string[];
  /** Additional command-line flags for every node. */
  readonly flags?: readonly string[];
  /** Returns additional command-line flags for one node. */
  readonly flagsOf?: (id: string) => readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** Returns additional options of Node.js for one node. */
  readonly nodeFlagsOf?: (id: string) => readonly string[];
  /** Returns another main file for one node, or null for the bundle of this version. */
  readonly mainFileOf?: (id: string) => string | null;
  /**
   * Returns the address to which other nodes connect. Needed if they reach the node through a
   * proxy.
   */
  readonly peerAddressOf?: (id: string) => string;
  /** Called with each line that a node prints. */
  readonly onLine?: (id: string, line: string, stream: "stdout" | "stderr") => void;
  /**
   * Called when the process of a node has ended. `expected` is true if this program has stopped it.
   */
  readonly onExit?: (id: string, how: string, expected: boolean) => void;
}

/** Loaded into each node, so that it stops when this program has ended in any way. */
const tether =
  "data:text/javascript,process.stdin.on('close',()=>process.kill(process.pid)).resume().unref()";

/** A node with its addresses. `pid` is the id of its process, or null if the node does not run. */
export interface LocalNode {
  readonly id: string;
  readonly url: string;
  readonly http: string;
  readonly peer: string;
  /** The URLs for clients of etcd, by the name of the namespace. */
  readonly etcd: Readonly<Record<string, string>>;
  pid: number | null;
}

interface Running {
  readonly node: LocalNode;
  child: ChildProcess | null;
  isStopping: boolean;
  /** Whether the node joins the cluster, instead of founding it. */
  readonly isJoining: boolean;
  /** Whether the node was added as a reader. In later runs, the cluster remembers its role. */
  readonly isReader: boolean;
}

/**
 * Returns the size of the last cluster that used a data directory: the number of its nodes, and how
 * many of them created the cluster. Null if no cluster has used the directory.
 */
export async function lastCluster(
  dataDirectory: string,
): Promise<{ readonly nodes: number; readonly founders: number } | null> {
  try {
    const text = await readFile(join(dataDirectory, "cluster.json"), "utf8");
    const { founders, nodes } = JSON.parse(text) as { founders?: number; nodes: unknown[] };
    return { nodes: nodes.length, founders: founders ?? nodes.length };
  } catch {
    return null;
  }
}

/**
 * A cluster of node processes on this machine, for development and tests. Each node can be started,
 * killed and paused.
 */
export class LocalCluster {
  readonly #options: LocalClusterOptions;
  readonly #running: Running[] = [];

  constructor(options: LocalClusterOptions) {
    this.#options = options;
    for (let at = 0; at < options.nodes; at++) {
      this.#append(at >= (options.founders ?? options.nodes));
    }
  }

  #append(isJoining: boolean, isReader = false): Running {
    const at = this.#running.length;
    const { basePort, peerBasePort, certificates, hostOf } = this.#options;
    const id = this.#options.ids?.[at] ?? `n${at + 1}`;
    const host = hostOf?.(id) ?? this.#options.host ?? "127.0.0.1";
    const scheme = certificates === undefined ? "http" : "https";
    const node = {
      id,
      url: `${scheme}://${formatAddress(host, basePort + at)}`,
      http: formatAddress(host, basePort + at),
      peer: formatAddress(host, peerBasePort + at),
      etcd: Object.fromEntries(
        Object.entries(this.#options.etcdBasePorts ?? {}).map(([name, port]) => [
          name,
          `${scheme}://${formatAddress(host, port + at)}`,
        ]),
      ),
      pid: null,
    };
    const running = { node, child: null, isStopping: false, isJoining, isReader };
    this.#running.push(running);
    return running;
  }

  get nodes(): readonly LocalNode[] {
    return this.#running.map((running) => running.node);
  }

  /**
   * Starts all nodes. Resolves when their processes run, which is before they can serve requests.
   * See `ready`.
   */
  async start(): Promise<void> {
    const { dataDirectory, fresh } = this.#options;
    if (fresh) {
      await rm(dataDirectory, { recursive: true, force: true });
    }
    await mkdir(dataDirectory, { recursive: true });
    if (suffix === "mjs") {
      // Otherwise each node would build a stale bundle again.
      findBundle("server");
    }
    for (const running of this.#running) {
      this.#spawn(running);
    }
    await this.#describe();
  }

  /** Starts another node, which joins the cluster. Resolves when its process runs. */
  async add(role: "voter" | "reader" = "voter"): Promise<LocalNode> {
    const running = this.#append(true, role === "reader");
    this.#spawn(running);
    await this.#describe();
    return running.node;
  }

  /** Restarts a node. Stops its process first if it still runs. */
  async restart(id: string): Promise<void> {
    const running = this.#find(id);
    if (running.child !== null) {
      await this.stop(id);
    }
    this.#spawn(running);
    await this.#describe();
  }

  /**
   * Stops a node with SIGTERM, so that it hands over its leaderships first. Resolves when the
   * process has ended.
   */
  async stop(id: string): Promise<void> {
    await this.#end(this.#find(id), "SIGTERM");
  }

  /** Kills a node with SIGKILL, which simulates a crash. Resolves when the process has ended. */
  async kill(id: string): Promise<void> {
    await this.#end(this.#find(id), "SIGKILL");
  }

  pause(id: string): void {
    this.#find(id).child?.kill("SIGSTOP");
  }

  resume(id: string): void {
    this.#find(id).child?.kill("SIGCONT");
  }

  /** Stops all nodes at the same time. May be called more than once. */
  async stopAll(): Promise<void> {
    await Promise.all(
      this.#running.map(async (running) => {
        running.child?.kill("SIGCONT");
        await this.#end(running, "SIGTERM");
      }),
    );
  }

  /** Returns whether the node is ready for requests. */
  isReady(id: string): Promise<boolean> {
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const url = `${this.#find(id).node.url}/readyz`;
    // The request has no secrets, so it need not check the node's certificate.
    const options = { signal: AbortSignal.timeout(1000), agent: false, rejectUnauthorized: false };
    const request = (url.startsWith("https:") ? getWithTls : get)(url, options, (response) => {
      response.resume();
      resolve(response.statusCode === 200);
    });
    request.on("error", () => resolve(false));
    return promise;
  }

  /**
   * Resolves when all given nodes are ready. Rejects after `timeoutMs`, or if one of their
   * processes ends.
   */
  async ready(timeoutMs: number, ids = this.nodes.map((node) => node.id)): Promise<void> {
    const startMs = performance.now();
    const deadline = startMs + timeoutMs;
    for (const id of ids) {
      while (!(await this.isReady(id))) {
        const { child } = this.#find(id);
        if (child === null) {
          throw new Error(`${id} ended before it was ready`);
        }
        if (performance.now() > deadline) {
          throw new Error(`${id} was not ready after ${timeoutMs} ms`);
        }
        // A slow start means a busy machine, which frequent requests would slow down further.
        await delay(Math.min(500, 20 + (performance.now() - startMs) / 25));
      }
    }
  }

  #find(id: string): Running {
    const running = this.#running.find((candidate) => candidate.node.id === id);
    if (running === undefined) {
      const known = this.nodes.map((node) => node.id).join(", ");
      throw new Error(`there is no node ${id}; nodes: ${known}`);
    }
    return running;
  }

  #spawn(running: Running): void {
    const { node } = running;
    const { env, nodeFlagsOf, mainFileOf, launcherOf } = this.#options;
    const ownFlags = nodeFlagsOf?.(node.id) ?? [];
    const main = mainFileOf?.(node.id) ?? mainFile;
    const args = [...nodeFlags, ...ownFlags, `--import=${tether}`, main, ...this.#flags(running)];
    const command = [...(launcherOf?.(node.id) ?? []), process.execPath, ...args];
    // With this variable, a node that runs its sources need not load the TypeScript compiler.
    const cache = main === mainFile ? undefined : (compileCacheFolder() ?? undefined);
    const child = spawn(command[0] ?? process.execPath, command.slice(1), {
      stdio: "pipe",
      env: { NODE_COMPILE_CACHE: cache, ...allocatorEnvironment(), ...process.env, ...env },
    });
    running.child = child;
    running.isStopping = false;
    node.pid = child.pid ?? null;
    for (const stream of ["stdout", "stderr"] as const) {
      eachLine(child[stream], (line) => this.#options.onLine?.(node.id, line, stream));
    }
    child.once("exit", (code, signal) => {
      running.child = null;
      node.pid = null;
      const how = signal === null ? `exit code ${code}` : signal;
      this.#options.onExit?.(node.id, how, running.isStopping);
    });
  }

  #flags({ node, isJoining, isReader }: Running): string[] {
    const { shards, replicationFactor, dataDirectory, certificates } = this.#options;
    const { flags, hostOf, peerAddressOf, sharedPort } = this.#options;
    const host = hostOf?.(node.id) ?? this.#options.host;
    const founders = this.#running
      .filter((running) => !running.isJoining)
      .map(({ node: { id, peer } }) => ({ id, address: peerAddressOf?.(id) ?? peer }));
    const initial = founders.map(({ id, address }) => `${id}=${address}`).join(",");
    const zones = this.#options.zones ?? ["default"];
    const zone = zones[this.nodes.indexOf(node) % zones.length];
    const httpPort = node.http.split(":").at(-1);
    const peerPort = node.peer.split(":").at(-1);
    return [
      `--node-id=${node.id}`,
      `--data=${join(dataDirectory, node.id)}`,
      `--http-port=${httpPort}`,
      `--peer-port=${peerPort}`,
      ...(host === undefined ? [] : [`--http-host=${host}`, `--peer-host=${host}`]),
      ...(zone === "default" ? [] : [`--zone=${zone}`]),
      ...(isReader ? ["--role=reader"] : []),
      ...(sharedPort === undefined ? [] : [`--http-shared-port=${sharedPort}`]),
      ...Object.entries(node.etcd).map(
        ([name, url]) => `--etcd-listen=${name}=${url.split(":").at(-1)}`,
      ),
      ...(certificates === undefined ? [] : [`--tls-dir=${join(certificates, node.id)}`]),
      ...(isJoining
        ? [`--join=${founders.map(({ address }) => address).join(",")}`]
        : [
            `--initial-cluster=${initial}`,
            ...(shards === null ? [] : [`--shards=${shards}`]),
            ...(replicationFactor === null ? [] : [`--replication-factor=${replicationFactor}`]),
          ]),
      ...(flags ?? []),
      ...(this.#options.flagsOf?.(node.id) ?? []),
    ];
  }

  async #end(running: Running, signal: "SIGTERM" | "SIGKILL"): Promise<void> {
    const { child } = running;
    if (child === null) {
      return;
    }
    running.isStopping = true;
    await endChild(child, signal);
    await this.#describe();
  }

  /** Writes cluster.json with the addresses and process ids of all nodes, for other programs. */
  async #describe(): Promise<void> {
    const nodes = this.nodes.map(({ id, pid, http, peer }) => ({ id, pid, http, peer }));
    const founders = this.#running.filter(({ isJoining }) => !isJoining).length;
    const file = join(this.#options.dataDirectory, "cluster.json");
    await writeFile(file, `${JSON.stringify({ founders, nodes }, null, 2)}\n`);
  }
}

function eachLine(stream: NodeJS.ReadableStream | null, onLine: (line: string) => void): void {
  let rest = "";
  stream?.setEncoding("utf8");
  stream?.on("data", (chunk: string) => {
    const lines = (rest + chunk).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      onLine(line);
    }
  });
}
