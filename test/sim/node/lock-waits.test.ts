import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import { defaultConfig } from "../../../server/base/config/config.ts";
import { lockClaimMs } from "../../../storage/machine/locks/lock-table.ts";
import { Prng } from "../../support/prng.ts";
import { Asking } from "./asking.ts";
import { idleLoad } from "../../support/loads.ts";
import { Disk } from "./disk.ts";
import { withCall } from "./calls.ts";
import { Machine } from "./machine.ts";
import { Network } from "./network.ts";
import { bytes } from "./simulated-door.ts";
import { VirtualTime } from "./virtual-time.ts";

const waitMs = 60_000;
const network = {
  delayMs: 1,
  lossRate: 0,
  duplicateRate: 0,
  slowRate: 0,
  slowMs: 0,
  isOrdered: true,
};

/** A simulated cluster of three nodes and their clients, without random faults. */
class Cluster {
  readonly time = new VirtualTime();
  readonly machines: readonly Machine[];
  readonly #asking: Asking;

  constructor() {
    const { time } = this;
    const random = new Prng(1);
    const ids = ["n1", "n2", "n3"].map(NodeId);
    const addresses = new Map(ids.map((id) => [id, `${id}:7080`]));
    const links = new Network({
      scenario: network,
      time,
      random,
      arrive: (at, run) => this.machines.find(({ id }) => id === at)?.arrive(run),
    });
    const fail = (_node: NodeId, error: unknown): void => {
      throw error;
    };
    this.machines = ids.map(
      (nodeId) =>
        new Machine({
          config: defaultConfig({ nodeId, initialCluster: addresses, shards: 1 }),
          address: addresses.get(nodeId) ?? "",
          time,
          network: links,
          disk: new Disk({ nodeId, time, random, writeMsMax: 1 }),
          random,
          bootstrapHash: null,
          loads: { measure: () => idleLoad },
          drift: 0,
          events: {
            note: () => {},
            onUncaught: fail,
            onFatal: fail,
            onChanges: () => {},
            onStatesDiffer: () => {},
            onSnapshot: () => {},
            onPeerAccepted: () => {},
          },
        }),
    );
    this.#asking = new Asking({
      time,
      random,
      machines: this.machines,
      timeoutMs: 2 * waitMs,
      token: () => null,
      onUnexpected: (error) => fail(NodeId("client"), error),
    });
  }

  async start(): Promise<void> {
    // The simulated time ends when no event is planned. This repeated event keeps the time running
    // while a node is about to plan its next event.
    const tick = (): void => void this.time.after(25, tick);
    tick();
    this.machines.forEach((machine) => void machine.start());
    const isReady = (): boolean =>
      this.machines.every(({ process }) => process?.node.router.hasTable === true);
    await this.time.runUntil(this.time.now + 60_000, isReady);
    assert.ok(isReady(), "the cluster was not founded");
  }

  pass(ms: number): Promise<void> {
    return this.time.runUntil(this.time.now + ms, () => false);
  }

  machine(at: number): Machine {
    const machine = this.machines[at];
    assert.ok(machine !== undefined);
    return machine;
  }

  /**
   * Acquires the lock through the node with this index. The returned `token` is null until the
   * client holds the lock.
   */
  acquire(at: number, owner: string, ttlMs: number): { token: number | null } {
    const answer: { token: number | null } = { token: null };
    const request = {
      lock: bytes("l"),
      owner,
      value: bytes(""),
      ttlMs,
      token: null,
      waitMs,
      stays: false,
    };
    void this.#asking
      .ask(this.machine(at), true, (node, context, gone) =>
        withCall(node, context, gone, (call) => node.keyspace.acquireLock(request, call)),
      )
      .then((ending) => {
        answer.token = ending.type === "done" ? ending.value.token : null;
      });
    return answer;
  }

  /**
   * Removes the owner from the lock, whether it holds the lock or waits for it. Uses the first
   * node.
   */
  release(owner: string): void {
    const command = { type: "lock_release", lock: bytes("l"), owner, token: null } as const;
    void this.#asking.ask(this.machine(0), true, (node, context, gone) =>
      withCall(node, context, gone, (call) => node.keyspace.execute(command, call)),
    );
  }
}

test("A lock passes on from clients whose node failed while they waited for it", async () => {
  const cluster = new Cluster();
  await cluster.start();
  const holder = cluster.acquire(0, "holder", 600_000);
  await cluster.pass(200);
  assert.notEqual(holder.token, null);
  for (const owner of ["lost 1", "lost 2", "lost 3"]) {
    cluster.acquire(1, owner, 600_000);
    await cluster.pass(200);
  }
  const survivor = cluster.acquire(2, "survivor", 600_000);
  await cluster.pass(200);
  cluster.machine(1).end("power");
  await cluster.pass(3000);
  cluster.release("holder");
  await cluster.pass(lockClaimMs - 1000);
  assert.equal(survivor.token, null);
  await cluster.pass(3000);
  assert.ok((survivor.token ?? 0) > (holder.token ?? 0));
});
