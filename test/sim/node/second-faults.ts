import {
  isActive,
  type Reconfiguration,
  type TrackedMove,
} from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/base/api/operations.ts";
import { Prng } from "../../support/prng.ts";
import { Violation } from "../violation.ts";
import { JobChecks } from "./job-checks.ts";
import type { Machine } from "./machine.ts";
import { fill, groupOf, moveMs, start } from "./moving.ts";
import { Oracle } from "./oracle.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const starts = ["drain", "drain", "remove", "die", "join"] as const;
const faults = [
  "loseAndDie",
  "loseAndDie",
  "loseAndFail",
  "failCopies",
  "slowCopies",
  "die",
  "restart",
  "drain",
  "cancel",
  "prefer",
] as const;
type Fault = (typeof faults)[number];

const replaceAfterMs = 2000;
const keyCount = 12;
const lookEveryMs = 100;
/** Time for a job that meets one broken node after another, each of which takes 24 s to give up. */
const endMs = 150_000;

/** The dependencies of `runSecondFaults`. */
export interface SecondFaultsOptions {
  readonly seed: number;
  /** Receives the description of each event, with its time. */
  readonly note: (nowMs: number, what: string) => void;
  readonly onFault: (kind: string) => void;
}

/**
 * Starts a job in a new cluster, and injects faults into the shard that it moves. Unlike the faults
 * of `Nemesis`, they last until every job has ended or needs an operator. Rejects if a check fails.
 */
export async function runSecondFaults(options: SecondFaultsOptions): Promise<void> {
  const random = new Prng(options.seed ^ 0x2fa17);
  const first = random.pick(starts);
  const count = first === "join" ? random.pick([3, 4]) : random.pick([4, 5, 5, 5, 6, 7]);
  const config = {
    shards: first === "join" ? 3 : random.pick([1, 2]),
    replicationFactor: count > 5 ? random.pick([3, 5]) : 3,
    replaceAfterMs,
    tickMs: 100,
    snapshotChunkBytes: 300,
    logDiskBytes: 0,
    rowCacheBytes: 64 * 1024,
  };
  const cluster = await start(count, config, options.seed);
  cluster.onNote = (what) => options.note(cluster.time.now, what);
  cluster.onNote(`second faults: ${first}, ${count} nodes, ${JSON.stringify(config)}`);
  await fill(cluster, keyCount);
  await new SecondFaults(cluster, random, options.onFault).run(first);
}

class SecondFaults {
  readonly #cluster: ScriptedCluster;
  readonly #random: Prng;
  readonly #onFault: (kind: string) => void;
  readonly #checks: JobChecks;
  readonly #oracle = new Oracle();
  /** Whether a node has lost its data. The cluster promises to survive only one such loss. */
  #hasLost = false;
  #removed: NodeId | null = null;

  constructor(cluster: ScriptedCluster, random: Prng, onFault: (kind: string) => void) {
    this.#cluster = cluster;
    this.#random = random;
    this.#onFault = onFault;
    this.#checks = new JobChecks(cluster);
  }

  async run(first: (typeof starts)[number]): Promise<void> {
    const cluster = this.#cluster;
    const random = this.#random;
    // Copies take a few seconds, so that faults can hit them.
    const chunkMs = random.pick([0, 100, 300]);
    const machine = random.pick(cluster.machines);
    if (first === "join") {
      await cluster.add(`n${cluster.machines.length + 1}`, "n1").start();
    } else if (first === "remove") {
      this.#removed = machine.id;
      this.#request((requests, at) => requests.vacate(machine.id, true, at));
    } else {
      await this.#inject(first, machine);
    }
    cluster.machines.forEach((each) => (each.copyFault = { chunkMs }));
    if (random.chance(0.75)) {
      await this.#until(() => this.#moves().length > 0, 8000);
    }
    for (let left = random.between(1, 3); left > 0; left--) {
      await this.#until(() => false, random.next() * random.pick([100, 1500]));
      const fault = random.pick(faults);
      this.#onFault(fault);
      await this.#inject(fault, this.#victim());
    }
    await this.#endure();
    await this.#heal();
    await this.#checkResult();
  }

  #moves(): readonly TrackedMove[] {
    const moves = this.#checks.reconfigurations.flatMap((job) => job.moves);
    return moves.filter(({ state, shard }) => state === "moving" && shard !== metaShard);
  }

  /** Returns a machine that takes part in a move, or any machine if nothing moves. */
  #victim(): Machine {
    const cluster = this.#cluster;
    const involved = this.#moves().flatMap(({ shard, from }) => [
      ...(this.#checks.map?.shards[shard]?.voters ?? []),
      ...from,
    ]);
    const mover = groupOf(cluster, metaShard)?.id ?? [];
    const ids = involved.length > 0 ? involved.concat(mover) : cluster.machines.map(({ id }) => id);
    return cluster.machine(this.#random.pick(ids));
  }

  async #inject(fault: Fault, machine: Machine): Promise<void> {
    const { id } = machine;
    this.#cluster.onNote(`fault ${fault} ${id}`);
    switch (fault) {
      case "loseAndDie":
      case "loseAndFail":
        return this.#lose(machine, fault === "loseAndDie");
      case "failCopies":
        machine.copyFault = { chunkMs: 300, failsAfter: this.#random.pick([1, 4]) };
        return;
      case "slowCopies":
        machine.copyFault = { chunkMs: 1800 };
        return;
      case "die":
      case "restart":
        this.#checks.harmed.add(id);
        machine.end("killed");
        return fault === "die" ? undefined : machine.start();
      case "drain":
        return this.#request((requests, at) => requests.vacate(id, false, at));
      case "cancel": {
        // A dead node whose replacement is cancelled blocks other jobs, as the operator wanted.
        const job = this.#checks.reconfigurations.find(
          ({ kind }) => kind === "drain" || kind === "balance",
        );
        return job && this.#request((requests, at) => requests.cancel(job.id, at));
      }
      case "prefer": {
        const shard = this.#moves()[0]?.shard ?? metaShard;
        return this.#request((requests, at) => requests.prefer(shard, id, at));
      }
    }
  }

  /** Empties the directory of a node, and keeps it from receiving its replicas again. */
  async #lose(machine: Machine, dies: boolean): Promise<void> {
    if (this.#hasLost || machine.id === this.#removed) {
      return;
    }
    this.#hasLost = true;
    this.#checks.harmed.add(machine.id);
    machine.end("killed");
    machine.disk.wipe();
    machine.copyFault = { chunkMs: 300, failsAfter: 2 };
    await machine.start();
    if (dies) {
      await this.#until(
        () => Boolean(machine.process?.node.multiRaft.snapshots.receivingCount),
        5000,
      );
      await this.#until(() => false, this.#random.next() * 1500);
      machine.end("killed");
    }
  }

  /** Keeps the faults until every job has ended, or names something that needs an operator. */
  async #endure(): Promise<void> {
    const checks = this.#checks;
    await this.#until(() => false, 3 * replaceAfterMs);
    // Later jobs do not count: the balancer tries a broken node again and again.
    const lastId = checks.reconfigurations.at(-1)?.id ?? 0;
    const isExcused = (job: Reconfiguration): boolean =>
      groupOf(this.#cluster, metaShard) === null ||
      (job.waiting !== null && checks.needsOperator(job));
    const open = () =>
      checks.reconfigurations.filter((job) => job.id <= lastId && isActive(job) && !isExcused(job));
    if (!(await this.#until(() => open().length === 0, endMs))) {
      throw new Violation("jobs-end", `enough nodes work, but: ${JSON.stringify(open())}`);
    }
  }

  /** Ends all faults, and cancels the jobs for which there are too few nodes. */
  async #heal(): Promise<void> {
    const cluster = this.#cluster;
    const checks = this.#checks;
    cluster.onNote("healing");
    for (const machine of cluster.machines) {
      machine.copyFault = null;
      if (machine.id !== this.#removed || checks.map?.nodes.some(({ id }) => id === machine.id)) {
        await machine.start();
      }
    }
    const isCalm = (): boolean => {
      const { reconfigurations, map } = checks;
      const stuck = reconfigurations.find(
        (job) => job.state === "running" && job.waiting?.includes("add a node"),
      );
      if (stuck !== undefined && stuck.kind !== "replace" && checks.needsOperator(stuck)) {
        this.#request((requests, at) => requests.cancel(stuck.id, at));
      }
      const isPlaced = map?.shards.every(
        ({ id, voters }) =>
          groupOf(cluster, id)?.configuration.voters.join() === voters.toSorted().join(),
      );
      const isBack = map?.nodes.every(({ state }) => state !== "dead");
      return isPlaced === true && isBack === true && !reconfigurations.some(isActive);
    };
    await this.#until(() => false, 1000);
    if (!(await this.#until(isCalm, 2 * moveMs))) {
      const state = {
        reconfigurations: checks.reconfigurations.filter(isActive),
        nodes: checks.map?.nodes,
      };
      throw new Violation("jobs-end", `after healing: ${JSON.stringify(state)}`);
    }
  }

  async #checkResult(): Promise<void> {
    const cluster = this.#cluster;
    const { reconfigurations, map } = this.#checks;
    for (const { id, state } of map?.nodes ?? []) {
      const last = reconfigurations.findLast(({ node, kind }) => node === id && kind !== "replace");
      const isDrained = last?.kind === "drain" && last.state === "done";
      const holds = map?.shards.some(({ voters }) => voters.includes(id));
      if (isDrained && (state !== "draining" || holds)) {
        throw new Violation("stays-drained", `${id} is ${state}, with replicas: ${holds}`);
      }
    }
    const through = groupOf(cluster, metaShard)?.id ?? "";
    const keys = Array.from({ length: keyCount }, (_, at) => Buffer.from(`k${at}`));
    const answers = await cluster.run(
      through,
      ({ router }) => {
        const context = cluster.context(through);
        return Promise.all(
          keys.map((key) =>
            router.query(key, { type: "get", key }, { type: "linearizable" }, context),
          ),
        );
      },
      moveMs,
    );
    const lost = answers.findIndex(({ value }) => value.type !== "get" || value.record === null);
    if (lost >= 0) {
      throw new Violation("linearizable", `k${lost} is lost`);
    }
  }

  /** Sends a request to a running node. Like a request of an operator, it may fail. */
  #request(run: (requests: ClusterOperations, deadlineMs: number) => Promise<unknown>): void {
    const { id } = this.#random.pick(this.#cluster.machines.filter(({ isUp }) => isUp));
    const { loop, node } = this.#cluster.process(id);
    const { deadlineMs } = this.#cluster.context(id);
    loop.enter("io", () => void run(node.reconfigurations.requests, deadlineMs).catch(() => {}));
  }

  /** Advances the time, with all checks, until `isSo` holds. Resolves to false after `withinMs`. */
  async #until(isSo: () => boolean, withinMs: number): Promise<boolean> {
    for (let leftMs = withinMs; leftMs > 0; leftMs -= lookEveryMs) {
      await this.#cluster.pass(Math.min(leftMs, lookEveryMs));
      this.#oracle.look(this.#cluster.machines);
      this.#checks.look();
      if (isSo()) {
        return true;
      }
    }
    return false;
  }
}
