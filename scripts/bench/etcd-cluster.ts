import { type ChildProcess, spawn } from "node:child_process";
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { assert } from "../../cluster/assert.ts";
import { commandOf, versionOf } from "../lib/ecosystem.ts";
import { endChild } from "../lib/end-child.ts";

/** Returns whether etcd is installed. */
export function hasEtcd(): boolean {
  return versionOf("etcd") !== null;
}

/** With the default quota of 2 GiB, a store would refuse writes before the benchmark ends. */
export const quotaBytes = 8 * 2 ** 30;

/** The settings that differ from etcd's defaults, as they do in most installations. */
const settings = [
  // kubeadm sets this, too. By default, etcd keeps 100,000 entries of any size in memory.
  "--snapshot-count=10000",
  "--logger=zap",
  "--log-level=error",
];

/** Flotilla keeps no old versions, so etcd also has to drop them while the load runs. */
const compaction = ["--auto-compaction-mode=periodic", "--auto-compaction-retention=30s"];

/** A new etcd cluster on loopback. */
export class EtcdCluster {
  readonly urls: readonly string[];
  readonly #children: ChildProcess[] = [];
  readonly #directory: string;
  readonly #basePort: number;

  /** Creates the cluster. It uses two ports for each node, beginning with `basePort`. */
  constructor(directory: string, basePort: number, nodes: number) {
    this.#directory = directory;
    this.#basePort = basePort;
    this.urls = Array.from({ length: nodes }, (_, at) => `http://127.0.0.1:${basePort + at}`);
  }

  get pids(): readonly number[] {
    return this.#children.map((child) => child.pid ?? 0);
  }

  async start(keepsHistory = false, quota = quotaBytes): Promise<void> {
    await rm(this.#directory, { recursive: true, force: true });
    await mkdir(this.#directory, { recursive: true });
    const firstPeerPort = this.#basePort + this.urls.length;
    const peers = this.urls.map((_, at) => `http://127.0.0.1:${firstPeerPort + at}`);
    const cluster = peers.map((peer, at) => `e${at}=${peer}`).join(",");
    for (const [at, client] of this.urls.entries()) {
      const peer = peers[at] ?? "";
      const flags = [
        `--name=e${at}`,
        `--data-dir=${this.folderOf(at)}`,
        `--listen-client-urls=${client}`,
        `--advertise-client-urls=${client}`,
        `--listen-peer-urls=${peer}`,
        `--initial-advertise-peer-urls=${peer}`,
        `--initial-cluster=${cluster}`,
        "--initial-cluster-state=new",
        `--quota-backend-bytes=${quota}`,
        ...settings,
        ...(keepsHistory ? [] : compaction),
      ];
      this.#children.push(spawn(commandOf("etcd"), flags, { stdio: "ignore" }));
    }
    for (const url of this.urls) {
      await healthy(url, 30_000);
    }
  }

  /** Returns the data directory of the node with this place in `urls`. */
  folderOf(at: number): string {
    return join(this.#directory, `e${at}`);
  }

  /** Kills one node, and keeps its data. */
  async killNode(at: number): Promise<void> {
    await endChild(this.#childAt(at), "SIGKILL");
  }

  /** Starts a killed node again, and resolves when it is healthy. */
  async restartNode(at: number, timeoutMs: number): Promise<void> {
    const flags = this.#childAt(at).spawnargs.slice(1);
    this.#children[at] = spawn(commandOf("etcd"), flags, { stdio: "ignore" });
    await healthy(this.urls[at] ?? "", timeoutMs);
  }

  /** Kills all nodes without waiting, for a program that is about to exit. */
  kill(): void {
    this.#children.forEach((child) => void child.kill("SIGKILL"));
  }

  async stop(): Promise<void> {
    for (const child of this.#children.splice(0)) {
      await endChild(child, "SIGKILL");
    }
    await rm(this.#directory, { recursive: true, force: true });
  }

  #childAt(at: number): ChildProcess {
    const child = this.#children[at];
    assert(child !== undefined, "the node has been started");
    return child;
  }
}

async function healthy(url: string, timeoutMs: number): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  while (performance.now() < deadlineMs) {
    try {
      const response = await fetch(`${url}/health`);
      const body = await response.text();
      if (body.includes("true")) {
        return;
      }
    } catch {
      // The node does not listen on its port yet. Try again.
    }
    await delay(50);
  }
  throw new Error(`etcd at ${url} did not become healthy`);
}
