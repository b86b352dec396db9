import { spawn } from "node:child_process";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { commandOf } from "../lib/ecosystem.ts";
import { endChild } from "../lib/end-child.ts";
import { freePorts } from "../lib/free-ports.ts";
import type { Store } from "./store.ts";

/** Consul refuses a transaction with more operations. */
export const consulOperationsMax = 64;

const host = "127.0.0.1";

/** Starts new Consul servers on loopback, and stops them after `use`. */
export async function withConsul<T>(
  { directory, nodes = 3 }: { readonly directory: string; readonly nodes?: number },
  use: (store: Store) => Promise<T>,
): Promise<T> {
  const folder = join(directory, "consul");
  const basePort = await freePorts(3 * nodes);
  const files = Array.from({ length: nodes }, (_, at) => join(folder, `c${at}.json`));
  await mkdir(folder, { recursive: true });
  for (const [at, file] of files.entries()) {
    await writeFile(file, JSON.stringify(settingsOf(at, nodes, basePort, folder)));
  }
  const children = files.map((file) =>
    spawn(commandOf("consul"), ["agent", `-config-file=${file}`], { stdio: "ignore" }),
  );
  const kill = (): void => children.forEach((child) => void child.kill("SIGKILL"));
  process.prependOnceListener("exit", kill);
  try {
    const urls = files.map((_, at) => `http://${host}:${basePort + at}`);
    for (const url of urls) {
      await writable(url);
    }
    return await use({ dialect: "consul", urls, pids: () => children.map(({ pid = 0 }) => pid) });
  } finally {
    await Promise.all(children.map((child) => endChild(child, "SIGKILL")));
    process.off("exit", kill);
    await rm(folder, { recursive: true, force: true });
  }
}

function settingsOf(at: number, nodes: number, basePort: number, folder: string): object {
  const gossipPort = basePort + 2 * nodes;
  return {
    server: true,
    node_name: `c${at}`,
    bootstrap_expect: nodes,
    data_dir: join(folder, `c${at}`),
    bind_addr: host,
    client_addr: host,
    retry_join: [`${host}:${gossipPort}`],
    retry_interval: "1s",
    ports: {
      http: basePort + at,
      server: basePort + nodes + at,
      serf_lan: gossipPort + at,
      serf_wan: -1,
      dns: -1,
    },
    disable_update_check: true,
    log_level: "err",
    // All connections of a load come from one address, and a batch is as large as for the others.
    limits: { http_max_conns_per_client: 100_000, txn_max_req_len: 1536 * 1024 },
    // The timing of Raft for production. The default is five times as slow.
    performance: { raft_multiplier: 1 },
  };
}

async function writable(url: string): Promise<void> {
  for (let attempt = 0; attempt < 600; attempt += 1) {
    const response = await fetch(`${url}/v1/kv/ready`, { method: "PUT" }).catch(() => null);
    if ((await response?.text())?.trim() === "true") {
      return;
    }
    await delay(100);
  }
  throw new Error(`Consul at ${url} did not become ready`);
}
