import type { MultiRaft } from "../../../../cluster/multiraft/multi-raft.ts";
import type { HelloResponse } from "../../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap, NodeRecord } from "../../../../cluster/sharding/cluster-map.ts";
import { isReader } from "../../../../cluster/sharding/readers.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";

/**
 * A node's copy of a shard. `complete`: a voter with its whole log. `empty`: the node runs
 * without such a replica, or with another data directory than the recorded one. `away`: the node
 * does not answer.
 */
export type Copy = "complete" | "empty" | "away";

/** The answers of all nodes to the question which complete replicas they have. */
export class Census {
  readonly #answers: readonly HelloResponse[];

  constructor(answers: readonly HelloResponse[]) {
    this.#answers = answers;
  }

  /**
   * Returns what a node has of a shard. Only the instance that `map` records counts, so an answer
   * of a directory that was replaced since then proves nothing.
   */
  copyOn(map: ClusterMap, id: NodeId, shard: ShardId): Copy {
    const answer = this.#answers.find(({ hello }) => hello.nodeId === id);
    if (answer === undefined) {
      return "away";
    }
    if (map.nodes.find((node) => node.id === id)?.instanceId !== answer.hello.instanceId) {
      return "empty";
    }
    return answer.completeShards?.includes(shard) === true ? "complete" : "empty";
  }

  /** Returns whether a node waits as an old copy. It has data, but no complete replica. */
  isOldCopy(id: NodeId): boolean {
    return this.#answers.some(({ hello }) => hello.nodeId === id && hello.isOldCopy === true);
  }
}

/** Returns the shards in which this node votes with its whole log. */
export function completeShardsOf(multiRaft: MultiRaft, nodeId: NodeId): readonly ShardId[] {
  return [...multiRaft.replicas()].flatMap(({ shard, raft, isOutOfService, isSuperseded }) => {
    const { voters, votersOutgoing } = raft.configuration;
    const isVoter = voters.includes(nodeId) || votersOutgoing.includes(nodeId);
    return isVoter && !raft.isQuarantined && !isOutOfService && !isSuperseded ? shard : [];
  });
}

/** Asks a node, which may be this one. Rejects if it does not answer in time. */
type AskNode = (node: NodeRecord) => Promise<HelloResponse>;

/** Callers within this time after a census share it. */
const sharedForMs = 500;

/** Asks the nodes for their replicas. It needs neither a leader nor an accepted connection. */
export class CensusTaker {
  readonly #askNode: AskNode;
  readonly #clock: () => number;
  #last: Promise<Census> | null = null;
  #endedMs = Infinity;

  constructor(clock: () => number, askNode: AskNode) {
    this.#askNode = askNode;
    this.#clock = clock;
  }

  /** Resolves when all nodes but the readers have answered or timed out. Never rejects. */
  take(map: ClusterMap): Promise<Census> {
    if (this.#last === null || this.#clock() - this.#endedMs >= sharedForMs) {
      this.#endedMs = Infinity;
      this.#last = this.#ask(map);
    }
    return this.#last;
  }

  async #ask(map: ClusterMap): Promise<Census> {
    const nodes = map.nodes.filter((node) => !isReader(node));
    const answers = await Promise.all(nodes.map((node) => this.#askNode(node).catch(() => null)));
    this.#endedMs = this.#clock();
    return new Census(
      answers.flatMap((answer, at) => (answer?.hello.nodeId === nodes[at]?.id && answer) || []),
    );
  }
}
