import type { ClusterBody } from "../../../cluster/health/cluster-body.ts";

/** The working nodes in the zone of a client, which serve its watches and its local reads. */
export class ClientZone {
  readonly #name: string;
  /** Decides which node this client uses first, so that clients spread over the nodes. */
  readonly #share = Math.random();
  #nodeIds: readonly string[] = [];
  #nodeIdsByShard: ReadonlyMap<number, readonly string[]> = new Map();

  constructor(name: string) {
    this.#name = name;
  }

  has(nodeId: string | null): boolean {
    return this.#nodeIds.some((id) => id === nodeId);
  }

  /** Returns the nodes with a replica of a shard, or all nodes, in the order of their use. */
  nodesFor(shard: number | undefined): readonly string[] {
    return shard === undefined ? this.#nodeIds : (this.#nodeIdsByShard.get(shard) ?? []);
  }

  update({ nodes, shards }: ClusterBody): void {
    const ids = nodes
      .filter(({ zone, state }) => zone === this.#name && state === "active")
      .map((node) => node.node_id);
    const start = Math.floor(this.#share * ids.length);
    this.#nodeIds = [...ids.slice(start), ...ids.slice(0, start)];
    this.#nodeIdsByShard = new Map(
      shards.map(({ shard, voters, learners }) => [
        shard,
        this.#nodeIds.filter((id) => voters.includes(id) || learners.includes(id)),
      ]),
    );
  }
}
