import { isActive } from "../../../cluster/sharding/jobs.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/api/operations.ts";
import type { Machine } from "../node/machine.ts";
import { Harms, harms } from "../transactions/harms.ts";
import type { Stage } from "./stage.ts";

/** Harms nodes and the network at random times, and moves a replica of the namespace. */
export class Faults {
  readonly #stage: Stage;
  readonly #shard: ShardId;
  readonly #harms: Harms;
  #isOn = false;

  constructor(stage: Stage, shard: ShardId) {
    this.#stage = stage;
    this.#shard = shard;
    this.#harms = new Harms({ ...stage, onStarted: () => {} });
  }

  /** Plans faults for the next `forMs`. */
  start(forMs: number): void {
    const { cluster, random } = this.#stage;
    const sometimes = (times: number, run: () => void): void => {
      for (let left = times; left > 0; left--) {
        cluster.time.after(random.next() * forMs * 0.9, () => this.#isOn && run());
      }
    };
    this.#isOn = true;
    Object.assign(cluster.links, {
      delayMs: random.pick([0.3, 3, 15]),
      lossRate: random.pick([0, 0.01, 0.08]),
      duplicateRate: random.pick([0, 0.05, 0.3]),
      slowRate: random.pick([0, 0.02]),
      slowMs: 200,
      isOrdered: random.chance(0.5),
    });
    sometimes(random.between(0, 3), () => this.#harm());
    sometimes(random.pick([0, 0, 1]), () => this.#harms.part());
    sometimes(random.pick([0, 3, 40]), () => this.#reset());
    sometimes(Number(cluster.machines.length > 3 && random.chance(0.4)), () => this.#drain());
  }

  heal(): void {
    this.#isOn = false;
    this.#stage.cluster.links.delayMs = 0.3;
    this.#harms.heal();
  }

  /** Lets a drained node take replicas again, once its replicas have left. */
  async undrain(): Promise<void> {
    const groups = this.#stage.cluster.nodes[0]?.groups;
    const drained = groups?.map?.nodes.find(({ state }) => state === "draining");
    if (drained !== undefined && groups?.jobs.some(isActive) === false) {
      await this.#operate((requests, deadlineMs) => requests.undrain(drained.id, deadlineMs));
    }
  }

  #harm(): void {
    const { cluster, random, count } = this.#stage;
    const leader = cluster.machines.find((machine) => this.#raftOf(machine)?.isLeader);
    const victim = (random.chance(0.5) ? leader : null) ?? random.pick(cluster.machines);
    if (victim.process?.loop.isPaused === false) {
      const harm = random.pick(harms);
      count(victim === leader ? "the leader" : "another node", harm);
      this.#harms.harm(victim, harm);
    }
  }

  /** Breaks a connection, so that forwarded requests are sent again. */
  #reset(): void {
    const { cluster, random, count } = this.#stage;
    const running = cluster.machines.filter(({ process }) => process?.loop.isPaused === false);
    const [one, other] = random.sample(running, 2);
    if (one !== undefined && other !== undefined) {
      count("other faults", "broken connection");
      cluster.network.memory.reset(one.id, other.id);
    }
  }

  #drain(): void {
    const { cluster, random, count, fail } = this.#stage;
    const [holder] = random.sample(cluster.machines, Infinity).filter((it) => this.#raftOf(it));
    if (holder !== undefined) {
      this.#operate((requests, deadlineMs) => requests.vacate(holder.id, false, deadlineMs)).then(
        ({ type }) => count("drain", type),
        fail,
      );
    }
  }

  #operate(run: (requests: ClusterOperations, deadlineMs: number) => Promise<unknown>) {
    const { asking } = this.#stage;
    return asking.ask(asking.pickMachine(), true, ({ elastic }, { deadlineMs }) =>
      run(elastic.requests, deadlineMs),
    );
  }

  #raftOf({ process }: Machine) {
    return process?.node.multiRaft.replica(this.#shard)?.raft;
  }
}
