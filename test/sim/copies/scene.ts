import { metaShard, type ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { make } from "../../support/shard-harness.ts";
import { withCall } from "../node/calls.ts";
import type { Disk } from "../node/disk.ts";
import { type Machine, todayMs } from "../node/machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Operator } from "../recovery/operator.ts";

const requestMs = 1500;
const lookMs = 250;

/** A write that a node has acknowledged. */
export interface Written {
  readonly shard: ShardId;
  readonly revision: number;
}

/** A simulated cluster whose nodes can be put back, and started with or without the flag. */
export class Scene {
  readonly cluster: ScriptedCluster;
  #putBacks = 0;

  constructor(cluster: ScriptedCluster) {
    this.cluster = cluster;
    cluster.machines.forEach((each) => (each.startOfTimeMs = todayMs));
  }

  get running(): readonly Machine[] {
    return this.cluster.machines.filter(({ isUp }) => isUp);
  }

  async start(machine: Machine, acceptOldCopy: boolean): Promise<void> {
    machine.end("killed");
    machine.configure({ acceptOldCopy });
    await machine.start();
  }

  /** Stops a node, and gives it a copy. The copy can be used again. */
  putBack(machine: Machine, copy: Disk): void {
    machine.end("killed");
    machine.disk.rollBack(copy.copy());
    // As with random steps, no two starts of a node get the same incarnation.
    machine.disk.incarnationStep = 1009 * (++this.#putBacks) ** 3;
  }

  /** Resolves to null if the write was not acknowledged in time. */
  put(via: Machine, name: string): Promise<Written | null> {
    const key = Buffer.from(name);
    return this.#request(via, async ({ router }, context) => {
      const { value } = await router.execute(key, make.put(name, name), context, null);
      return { shard: router.shardOf(key), revision: value.revision };
    });
  }

  /** Like `put`, in the namespace `default`. */
  putInNamespace(via: Machine, name: string): Promise<Written | null> {
    const key = Buffer.from(name);
    const put = { type: "put", key, value: key, lease: 0n, wantPrevious: false } as const;
    return this.#request(via, (node, context) =>
      withCall(node, context, new AbortController().signal, async (call) => {
        const namespace = await node.namespaces.open("default", call);
        return { shard: namespace.shard, revision: (await namespace.run(put, call)).revision };
      }),
    );
  }

  async #request<T>(
    via: Machine,
    run: (node: ClusterNode, context: RequestContext) => Promise<T>,
  ): Promise<T | null> {
    const { process } = via;
    if (process === null || process.node.meta.newestMap === null) {
      return null;
    }
    const { loop, node } = process;
    const context = { ...this.cluster.context(via.id), deadlineMs: loop.clock() + requestMs };
    const outcomes: unknown[] = [];
    loop.enter("io", () => {
      run(node, context).then(
        (value) => outcomes.push(value),
        (error: unknown) => outcomes.push(error instanceof ServiceError ? null : error),
      );
    });
    await this.cluster.until(() => outcomes.length > 0 || loop.isDead, 20 * requestMs);
    const [outcome = null] = outcomes;
    if (outcome instanceof Error) {
      throw outcome;
    }
    return outcome as T | null;
  }

  /** Returns whether the replica on a running node has applied the write of a key. */
  has({ process }: Machine, name: string, { shard }: Pick<Written, "shard">): boolean {
    const isEmpty = process?.node.multiRaft.replica(shard)?.raft.isQuarantined !== false;
    const key = Buffer.from(name);
    const found = process?.node.replicas.machine(shard)?.query({ type: "get", key });
    return !isEmpty && found?.type === "get" && found.record !== null;
  }

  /** Whether all nodes run and take part, and all replicas have caught up with their leaders. */
  get isWhole(): boolean {
    const { cluster } = this;
    const takesPart = ({ process }: Machine): boolean =>
      process !== null &&
      !process.node.member.oldCopy.isWaiting &&
      process.node.multiRaft.replica(metaShard) !== null &&
      [...process.node.multiRaft.replicas()].every(
        (replica) => replica.canServe && replica.hasCommittedInTerm,
      );
    return cluster.machines.every(takesPart) && new Operator(cluster).isRedundant(1);
  }

  /** Resolves to whether the cluster has become whole in time. Gives up if a node stops. */
  async becomesWhole(withinMs: number): Promise<boolean> {
    const { cluster } = this;
    for (let ms = 0; ms < withinMs && cluster.machines.every(({ isUp }) => isUp); ms += lookMs) {
      await cluster.pass(lookMs);
      if (this.isWhole) {
        return true;
      }
    }
    return false;
  }
}
