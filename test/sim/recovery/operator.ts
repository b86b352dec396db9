import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type {
  RecoveryPlan,
  RecoveryResult,
  RecoveryChoices,
} from "../../../server/base/api/recovery.ts";
import type { WatchPositions } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { RecordReader } from "../../../storage/backup/records/records.ts";
import type { Command, CommandOutcome } from "../../../storage/commands/commands.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

const requestMs = 30_000;
const noBytes = new Uint8Array(0);

/** Uses a simulated cluster as clients and an operator do. Refusals are results, not exceptions. */
export class Operator {
  readonly #cluster: ScriptedCluster;

  constructor(cluster: ScriptedCluster) {
    this.#cluster = cluster;
  }

  plan(via: string): Promise<RecoveryPlan | ServiceError> {
    return this.#run(via, ({ recovery }) => recovery.plan());
  }

  apply(
    via: string,
    id: string | null,
    empty: readonly ShardId[] = [],
    terms: RecoveryChoices = {},
  ) {
    const { deadlineMs } = this.#cluster.context(via);
    return this.#run(via, ({ recovery }) => recovery.apply(id ?? "", empty, deadlineMs, terms));
  }

  /** Begins `apply`, and does not wait for it. */
  begin(via: string, id: string, empty: readonly ShardId[]): void {
    const { loop, node } = this.#cluster.process(via);
    const { deadlineMs } = this.#cluster.context(via);
    loop.enter("io", () => void node.recovery.apply(id, empty, deadlineMs).catch(asResult));
  }

  /** Makes a plan and applies it, with all shards empty that have no survivor. */
  async recover(via: string): Promise<RecoveryResult | ServiceError> {
    const plan = await this.plan(via);
    return plan instanceof ServiceError
      ? plan
      : this.apply(via, plan.id, bareShards(plan), consentTo(plan));
  }

  /** Resolves to the revision of the write, or to null if it was not acknowledged. */
  async put(via: string, name: string, text: string): Promise<number | null> {
    const [key, value] = [Buffer.from(name), Buffer.from(text)];
    const rest = {
      contentType: "",
      ttlMs: null,
      condition: null,
      fence: null,
      wantPrevious: false,
    };
    return (await this.#execute(via, key, { type: "put", key, value, ...rest }))?.revision ?? null;
  }

  /** Resolves to the token of the lock, or to null if the owner has not got it. */
  async lock(via: string, name: string, owner: string): Promise<number | null> {
    const lock = Buffer.from(name);
    const rest = { value: noBytes, ttlMs: 3_600_000, wait: false, token: null, served: null };
    const outcome = await this.#execute(via, lock, { type: "lock_acquire", lock, owner, ...rest });
    return outcome?.result.type === "lock_held" ? outcome.result.token : null;
  }

  async get(via: string, name: string): Promise<string | null | ServiceError> {
    const key = Buffer.from(name);
    const context = this.#cluster.context(via);
    return this.#run(via, async ({ router }) => {
      const query = { type: "get", key } as const;
      const { value } = await router.query(key, query, { type: "linearizable" }, context);
      return value.type === "get" && value.record
        ? Buffer.from(value.record.value).toString()
        : null;
    });
  }

  /** Takes a backup, and resolves to its keys as `key=value`. */
  backup(via: string): Promise<readonly string[] | ServiceError> {
    return this.#run(via, async ({ backups }) => {
      const reader = new RecordReader();
      const pairs: string[] = [];
      for await (const block of backups.take(new AbortController().signal)) {
        for (const record of reader.push(block)) {
          if (record.type === "key") {
            pairs.push([record.key, record.value].map((part) => Buffer.from(part)).join("="));
          }
        }
      }
      reader.end();
      return pairs;
    });
  }

  /** Resumes a watch of a key, and returns the type of its first item. */
  resume(via: string, name: string, after: WatchPositions): Promise<string | ServiceError> {
    return this.#run(via, async ({ watches }) => {
      const filter = { type: "key", key: Buffer.from(name) } as const;
      const abort = new AbortController();
      const rest = { initial: false, wantPrevious: false, signal: abort.signal };
      for await (const { type } of watches.watch({ filter, after, ...rest })) {
        abort.abort();
        return type;
      }
      return "end";
    });
  }

  /** Cuts all connections between two sets of nodes. */
  part(ones: readonly NodeId[], others: readonly NodeId[]): void {
    for (const one of ones) {
      for (const other of others) {
        this.#cluster.network.cut(one, other);
        this.#cluster.network.cut(other, one);
      }
    }
  }

  /** Returns whether no job runs, and every shard has a leader and at least `count` voters. */
  isRedundant(count: number): boolean {
    const { nodes } = this.#cluster;
    const meta = nodes.find(({ multiRaft }) => multiRaft.replica(metaShard)?.raft.isLeader);
    const isFull = (shard: ShardId, planned: readonly NodeId[]): boolean =>
      nodes.some(({ multiRaft }) => {
        const raft = multiRaft.replica(shard)?.raft;
        const { voters = [], votersOutgoing = [] } = raft?.configuration ?? {};
        const isPlanned = voters.join() === planned.toSorted().join();
        const isWhole = voters.every(
          (id) =>
            this.#cluster.machine(id).process?.node.multiRaft.replica(shard)?.canServe === true,
        );
        const isSettled = isPlanned && isWhole && votersOutgoing.length === 0;
        return raft?.isLeader === true && isSettled && voters.length >= count;
      });
    return (
      meta?.meta.map?.shards.every(({ id, voters }) => isFull(id, voters)) === true &&
      !meta.meta.reconfigurations.some(isActive)
    );
  }

  async #execute(via: string, key: Uint8Array, command: Command): Promise<CommandOutcome | null> {
    const context = this.#cluster.context(via);
    const served = await this.#run(via, ({ router }) =>
      router.execute(key, command, context, null),
    );
    return served instanceof ServiceError ? null : served.value;
  }

  #run<T>(via: string, run: (node: ClusterNode) => Promise<T>): Promise<T | ServiceError> {
    return this.#cluster.run(via, (node) => run(node).catch(asResult), requestMs);
  }
}

/** Returns the shards of a plan that have no survivor. */
export function bareShards({ shards }: RecoveryPlan): readonly ShardId[] {
  return shards.filter(({ survivor }) => survivor === null).map(({ shard }) => shard);
}

/** Returns the terms that let the half-loaded shards of a plan open. */
export function consentTo({ shards }: RecoveryPlan): RecoveryChoices {
  return {
    halfLoaded: shards.filter(({ isHalfLoaded }) => isHalfLoaded).map(({ shard }) => shard),
  };
}

function asResult(error: unknown): ServiceError {
  if (error instanceof ServiceError) {
    return error;
  }
  throw error;
}
