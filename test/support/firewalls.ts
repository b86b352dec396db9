import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { readlinkSync } from "node:fs";
import { networkInterfaces } from "node:os";
import type { TestContext } from "node:test";
import type { LocalClusterOptions } from "../../scripts/lib/local-cluster.ts";
import { startCluster, type TestCluster } from "./cluster.ts";

/** Options of a test that needs `Firewalls`. */
export const needsFirewalls = {
  skip:
    spawnSync("unshare", ["--net", "sh", "-c", "ip link && nft list ruleset"]).status !== 0 &&
    "needs root, network namespaces, iproute2 and nftables",
};

/** The namespace of the bridge, to which the nodes and the test are connected. */
const hub = "hub";

/**
 * A real network in which each node has a network namespace and a firewall of its own. Rules apply
 * only between nodes, so the test always reaches all of them. A namespace has no name, and belongs
 * to a process that ends with the test. So even a killed test leaves nothing behind.
 */
export class Firewalls {
  readonly #ids: readonly string[];
  readonly #subnet = freeSubnet();
  readonly #owners = new Map<string, ChildProcess>();

  constructor(ids: readonly string[]) {
    this.#ids = ids;
  }

  /** Creates the namespaces, and connects them. */
  async open(): Promise<void> {
    for (const id of [hub, ...this.#ids]) {
      const owner = spawn("unshare", ["--net", "sh", "-c", "echo; exec cat"]);
      this.#owners.set(id, owner);
      await once(owner.stdout, "data");
    }
    this.#ip(hub, ["link add name switch up type bridge"]);
    const ports = [
      ...this.#ids.map((id) => [id, "eth0", this.#pidOf(id)] as const),
      ["test", `flotilla${this.#pidOf(hub)}`, process.pid] as const,
    ];
    for (const [id, device, pid] of ports) {
      this.#ip(hub, [
        `link add name to-${id} type veth peer name ${device} netns ${pid}`,
        `link set dev to-${id} master switch up`,
      ]);
      const address = [`address add ${this.hostOf(id)}/24 dev ${device}`, `link set ${device} up`];
      if (pid === process.pid) {
        execFileSync("ip", ["-batch", "-"], { input: `${address.join("\n")}\n` });
      } else {
        this.#ip(id, [...address, "link set lo up"]);
      }
    }
    this.heal();
  }

  /** Gives up the namespaces. The kernel removes each of them when its node has ended, too. */
  close(): void {
    this.#owners.forEach((owner) => owner.kill());
  }

  readonly hostOf = (id: string): string => `${this.#subnet}.${this.#ids.indexOf(id) + 2}`;

  readonly launcherOf = (id: string): readonly string[] => [
    "nsenter",
    `--net=/proc/${this.#pidOf(id)}/ns/net`,
  ];

  /** Applies a rule of nftables, such as `drop`, to the packets in one direction. */
  filter(from: string, to: string, rule: string): void {
    // Otherwise the firewall of the other node would swallow the resets that this one sends.
    const packets = rule.includes("reject") ? "tcp flags & rst == 0" : "ip protocol tcp";
    this.#nft(to, `add rule ip faults input ip saddr ${this.hostOf(from)} ${packets} ${rule}`);
  }

  /** Applies a rule to both directions between a node and others, by default all others. */
  separate(id: string, rule: string, others = this.#ids.filter((other) => other !== id)): void {
    for (const other of others) {
      this.filter(id, other, rule);
      this.filter(other, id, rule);
    }
  }

  /** Drops the packets of the present connections between nodes. New connections pass. */
  forgetConnections(): void {
    for (const to of this.#ids) {
      const sockets = this.#run(to, ["ss", "-Htn", "state", "established"]);
      for (const [, own, host, port] of sockets.matchAll(/:(\d+) +([\d.]+):(\d+)/g)) {
        const from = this.#ids.find((id) => this.hostOf(id) === host);
        if (from !== undefined) {
          this.filter(from, to, `tcp sport ${port} tcp dport ${own} drop`);
        }
      }
    }
  }

  /** Removes all rules. */
  heal(): void {
    const chain = "chain input { type filter hook input priority 0; }";
    for (const id of this.#ids) {
      this.#nft(id, `table ip faults {\n${chain}\n}\nflush table ip faults`);
    }
  }

  #ip(id: string, commands: readonly string[]): void {
    this.#run(id, ["ip", "-batch", "-"], commands.join("\n"));
  }

  #nft(id: string, script: string): void {
    this.#run(id, ["nft", "--file", "-"], script);
  }

  #run(id: string, command: readonly string[], script?: string): string {
    const input = script === undefined ? {} : { input: `${script}\n` };
    const [program = "", ...args] = [...this.launcherOf(id), ...command];
    return execFileSync(program, args, { ...input, encoding: "utf8" });
  }

  #pidOf(id: string): number {
    const pid = this.#owners.get(id)?.pid ?? assert.fail(`${id} has no namespace`);
    const isOwn = readlinkSync(`/proc/${pid}/ns/net`) === readlinkSync("/proc/self/ns/net");
    assert.ok(!isOwn, "the network of the machine must not be changed");
    return pid;
  }
}

/**
 * Starts a cluster behind firewalls, and waits until it is ready. `ids` must also name the nodes
 * that the test adds later.
 */
export async function startBehindFirewalls(
  context: TestContext,
  options: Partial<LocalClusterOptions> = {},
): Promise<TestCluster & { readonly firewalls: Firewalls }> {
  const ids = options.ids ?? Array.from({ length: options.nodes ?? 3 }, (_, at) => `n${at + 1}`);
  const firewalls = new Firewalls(ids);
  try {
    await firewalls.open();
    const { hostOf, launcherOf } = firewalls;
    const flags = ["--insecure", "--peer-insecure", ...(options.flags ?? [])];
    const started = await startCluster(context, { ...options, hostOf, launcherOf, flags });
    return { ...started, firewalls };
  } finally {
    // Hooks run in their order, so the nodes stop first.
    context.after(() => firewalls.close());
  }
}

/** Returns the first three numbers of an unused network in the range for tests (RFC 2544). */
function freeSubnet(): string {
  const subnet = `198.18.${randomInt(256)}`;
  const addresses = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
  return addresses.some(({ address }) => address.startsWith(`${subnet}.`)) ? freeSubnet() : subnet;
}
