import { isActive, isRingJob } from "../../../cluster/sharding/jobs.ts";
import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/api/operations.ts";
import type { ClusterNode } from "../../../server/member/cluster-node.ts";
import type { Prng } from "../../support/prng.ts";
import type { Asking } from "../node/asking.ts";
import { JobFaults } from "../node/job-faults.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

/** The dependencies of `Operator`. */
export interface OperatorOptions {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  readonly asking: Asking;
  /** Whether the operator also drains nodes and changes the replication factor. */
  readonly movesReplicas: boolean;
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
}

const shardsMax = 4;
/** Each job that changes the ring takes several moves, and each new shard makes a seed slower. */
const ringJobsMax = 4;

/** Keeps the cluster busy with jobs, and sometimes cancels them. */
export class Operator {
  readonly #options: OperatorOptions;
  readonly #drains: JobFaults;
  #requests = 0;
  #isStopped = false;

  constructor(options: OperatorOptions) {
    const { time, machines } = options.cluster;
    this.#options = options;
    this.#drains = new JobFaults({ ...options, time, machines });
  }

  /** Resolves after `stop`, when the last request has ended. */
  async work(): Promise<void> {
    const { cluster, random } = this.#options;
    while (!this.#isStopped) {
      await this.#act(random.pick(cluster.nodes.length > 0 ? cluster.nodes : [null]));
      await cluster.time.pause(random.next() * random.pick([60, 400]));
    }
  }

  /** Makes no more changes, and lets drained nodes return. */
  stop(): void {
    this.#isStopped = true;
    void this.#drains.heal();
  }

  async #act(node: ClusterNode | null): Promise<void> {
    const { cluster, random, movesReplicas } = this.#options;
    const jobs = node?.groups.jobs ?? [];
    const active = jobs.filter(isActive);
    const shards = node?.groups.map?.shards.filter((it) => it.id !== metaShard && hasKeys(it));
    if (shards === undefined) {
      return;
    }
    if (active.length > 0 && random.chance(0.08)) {
      const { id } = random.pick(active);
      await this.#ask("cancel", (requests, atMs) => requests.cancel(id, atMs));
    } else if (movesReplicas && random.chance(0.1)) {
      const factor = random.between(1, cluster.machines.length);
      await this.#ask("resize", (all, atMs) => all.reshape({ type: "resize", factor }, atMs));
    } else if (movesReplicas && random.chance(0.3)) {
      const kind = random.pick(["leave", "leave", "undrain", "lateStep"] as const);
      this.#options.count("operator", kind);
      this.#drains.inject(kind, random.pick(cluster.machines));
    } else if (active.filter(isRingJob).length < 2 && jobs.filter(isRingJob).length < ringJobsMax) {
      const request = `r${++this.#requests}`;
      const change =
        random.between(1, shardsMax - 1) >= shards.length
          ? ({ type: "add", count: random.pick([1, 1, 1, 2]), request } as const)
          : ({ type: "remove", shard: random.pick(shards).id } as const);
      await this.#ask(change.type, (requests, atMs) => requests.reshape(change, atMs));
    }
  }

  async #ask(
    kind: string,
    run: (requests: ClusterOperations, deadlineMs: number) => Promise<{ readonly id: number }>,
  ): Promise<void> {
    const { asking, count, note } = this.#options;
    const ending = await asking.ask(asking.pickMachine(), true, ({ elastic }, { deadlineMs }) =>
      run(elastic.requests, deadlineMs),
    );
    note(`operator: ${kind} ${ending.type === "done" ? `job ${ending.value.id}` : ending.reason}`);
    if (ending.type === "done") {
      count("operator", kind);
    }
  }
}
