import { spawn } from "node:child_process";
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { constants, setPriority, tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { endChild } from "../../scripts/lib/end-child.ts";
import { LocalCluster, type LocalNode } from "../../scripts/lib/local-cluster.ts";
import { freePorts, startMaxMs } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { type Experience, HonestClient } from "./honest-client.ts";
import type { HostileCase } from "./hostile-case.ts";
import { MemoryGuard } from "./memory-guard.ts";
import { store } from "./stored.ts";

/** Durations and limits of a trial. */
export interface TrialOptions {
  /** Duration of each attack. */
  readonly attackSeconds: number;
  /** Time after the attack in which elections and the peak of memory still count. */
  readonly settleSeconds: number;
  readonly limitMiB: number;
  /** Called with each line that a node prints. */
  readonly onLine?: (line: string) => void;
}

/** Measurements of one trial. */
export interface TrialResult {
  readonly peakMiB: number;
  /** Nodes that have exceeded the memory limit or stopped by themselves. */
  readonly lostNodes: readonly string[];
  readonly elections: number;
  readonly transfers: number;
  /** Results of the honest client that writes through a node that is not attacked. */
  readonly throughOther: Experience;
  /** Results of the honest client that writes through the attacked node. */
  readonly throughTarget: Experience;
  /** Keys that have lost an acknowledged write of an honest client. */
  readonly lostKeys: readonly string[];
  /** Number of answers that the attackers have received, by HTTP status. */
  readonly answers: Readonly<Record<string, number>>;
}

const attackerFile = fileURLToPath(new URL("attacker-process.ts", import.meta.url));
const warmupMs = 2000;

/**
 * Starts a new cluster of three processes and runs one attack after another against it, while
 * honest clients write.
 */
export async function runTrial(
  stored: HostileCase["stored"],
  attacks: readonly HostileCase[],
  options: TrialOptions,
): Promise<TrialResult> {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-hostile-"));
  const secretFile = join(directory, "cluster.secret");
  await writeFile(secretFile, randomBytes(32).toString("hex"));
  const ended: string[] = [];
  const cluster = new LocalCluster({
    nodes: 3,
    shards: 8,
    replicationFactor: 3,
    basePort: await freePorts(3),
    peerBasePort: await freePorts(3),
    etcdBasePorts: { default: await freePorts(3) },
    dataDirectory: directory,
    fresh: false,
    flags: [`--cluster-secret-file=${secretFile}`],
    onLine: (id, line) => options.onLine?.(`${id} | ${line}`),
    onExit: (id, how, expected) => {
      if (!expected) {
        ended.push(`${id} (${how})`);
      }
    },
  });
  try {
    await cluster.start();
    await cluster.ready(startMaxMs);
    // Otherwise the first call to the port for etcd would create it, which takes an election.
    const namespace = await fetch(`${cluster.nodes[0]?.url}/v1/namespaces/default`, {
      method: "PUT",
    });
    assert.ok(namespace.ok, await namespace.text());
    await store(stored, cluster.nodes[0]?.url ?? "");
    return await attack(cluster, attacks, options, ended);
  } finally {
    await cluster.stopAll();
    await rm(directory, { recursive: true, force: true });
  }
}

async function attack(
  cluster: LocalCluster,
  attacks: readonly HostileCase[],
  options: TrialOptions,
  lostNodes: readonly string[],
): Promise<TrialResult> {
  const [target, other] = cluster.nodes;
  if (target === undefined || other === undefined) {
    throw new Error("a trial needs two nodes");
  }
  const guard = new MemoryGuard(cluster.nodes, options.limitMiB);
  const throughOther = new HonestClient("through-other", other.url);
  const throughTarget = new HonestClient("through-target", target.url);
  try {
    await delay(warmupMs);
    throughOther.take();
    throughTarget.take();
    const before = await leadership(cluster);
    const answers: Record<string, number> = {};
    for (const each of attacks) {
      const received = await runAttacker(each, target, options.attackSeconds);
      for (const [what, count] of Object.entries(received)) {
        answers[what] = (answers[what] ?? 0) + count;
      }
    }
    const experience = { throughOther: throughOther.take(), throughTarget: throughTarget.take() };
    await delay(options.settleSeconds * 1000);
    const after = await leadership(cluster);
    const transfers = after.transfers - before.transfers;
    const { peakMiB } = guard;
    await Promise.all([throughOther.stop(), throughTarget.stop()]);
    // A lost node cannot answer, and the verdict reports it anyway.
    const readers = lostNodes.length === 0 ? [throughOther, throughTarget] : [];
    return {
      ...experience,
      peakMiB,
      lostNodes,
      lostKeys: (await Promise.all(readers.map((client) => client.lostKeys()))).flat(),
      elections: Math.max(0, after.won - before.won - transfers),
      transfers,
      answers,
    };
  } finally {
    guard.stop();
    await Promise.all([throughOther.stop(), throughTarget.stop()]);
  }
}

async function runAttacker(
  attacker: HostileCase,
  { http, peer, etcd }: LocalNode,
  seconds: number,
): Promise<Readonly<Record<string, number>>> {
  const ports = [peer, etcd["default"] ?? ""].map((address) => address.split(":").at(-1) ?? "");
  const args = [attackerFile, attacker.name, ...http.split(":"), ...ports];
  const child = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  // On a network, the attacker has its own processor. Here, it must not take that of the nodes.
  setPriority(child.pid ?? 0, constants.priority.PRIORITY_BELOW_NORMAL);
  let last = "{}";
  const lines = createInterface({ input: child.stdout }).on("line", (line) => (last = line));
  // Wait for the first line, which shows that the attack has begun. On a busy machine, the attacker
  // needs several seconds to start.
  await Promise.race([once(lines, "line"), once(lines, "close")]);
  await delay(seconds * 1000);
  await endChild(child, "SIGKILL");
  return JSON.parse(last) as Readonly<Record<string, number>>;
}

/**
 * Returns the number of elections won and leaderships handed over since the nodes started. Nodes
 * that do not answer count as 0.
 */
async function leadership(cluster: LocalCluster): Promise<{ won: number; transfers: number }> {
  const texts = await Promise.all(
    cluster.nodes.map(async ({ url }) => {
      const signal = AbortSignal.timeout(limits.settleMs);
      const answer = await fetch(`${url}/metrics`, { signal }).catch(() => null);
      return answer === null ? "" : await answer.text();
    }),
  );
  const sum = (name: string): number =>
    texts
      .flatMap((text) => [...text.matchAll(new RegExp(`^flotilla_${name}(?:{.*})? (\\d+)$`, "gm"))])
      .reduce((total, match) => total + Number(match[1]), 0);
  return {
    won: sum("raft_elections_won_total"),
    transfers: sum("raft_leadership_transfers_total"),
  };
}
