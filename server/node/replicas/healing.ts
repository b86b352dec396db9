import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { RecoveredShard } from "../../../cluster/multiraft/interfaces/store.ts";
import type { KeyRange } from "../../../storage/disk/database.ts";
import { recordKind, shardRange } from "../../../storage/disk/keys.ts";
import { overlaps } from "../../../storage/disk/lost-ranges.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { ClusterNodeOptions } from "./node-options.ts";

/**
 * Follows the repair of a damaged store. It logs the damage that this start has found, and deletes
 * the damaged files when all replicas of the node are complete again.
 */
export class Healing {
  readonly #node: ClusterNodeOptions;
  readonly #core: NodeCore;
  readonly #marked = new WeakSet<Replica>();
  #isOpen: boolean;

  constructor(node: ClusterNodeOptions, core: NodeCore) {
    this.#node = node;
    this.#core = core;
    this.#isOpen = node.home.damage.isOpen;
  }

  /** Logs the damage to the store and reports each damaged replica. */
  recovered(shards: readonly RecoveredShard[]): void {
    const { home, log, events } = this.#node;
    for (const found of home.damage.found) {
      log.error({ found }, "the store was damaged on the disk");
    }
    for (const { shard, verdict } of shards) {
      if (verdict.type !== "ok") {
        events.onDamaged?.(shard);
        log.error(
          { shard, verdict: verdict.type, index: verdict.index },
          "a replica is damaged: it does not vote until its leader has sent a snapshot",
        );
      }
    }
  }

  /**
   * Marks the replicas that have lost rows, and deletes the damaged files if all replicas are
   * complete. Call this periodically.
   */
  check(): void {
    const lost = this.#node.home.database.lost?.all ?? [];
    if (lost.length > 0) {
      this.#markDamaged(lost);
      return;
    }
    if (!this.#isOpen || !this.#isComplete()) {
      return;
    }
    this.#isOpen = false;
    const { home, log } = this.#node;
    home.damage.healed().then(
      () => log.info({}, "all replicas are complete again after damage to the store"),
      (error: unknown) => log.warn({ error }, "the damaged files could not be deleted"),
    );
  }

  #markDamaged(lost: readonly KeyRange[]): void {
    const { log, events } = this.#node;
    for (const replica of this.#core.replicas.multiRaft.replicas()) {
      const { shard } = replica;
      const rows = shardRange(recordKind.state, shard);
      if (!this.#marked.has(replica) && lost.some((it) => overlaps(it, rows))) {
        this.#marked.add(replica);
        replica.isDamaged = true;
        events.onDamaged?.(shard);
        log.error({ shard }, "a replica is damaged: it does not serve the lost keys");
      }
    }
  }

  #isComplete(): boolean {
    const { nodeId } = this.#node.config;
    const { multiRaft } = this.#core.replicas;
    const { map } = this.#core.meta;
    const placed = map?.shards.filter(
      ({ voters, learners }) => voters.includes(nodeId) || learners.includes(nodeId),
    );
    return (
      placed?.every(({ id }) => {
        const replica = multiRaft.replica(id);
        return replica !== null && !replica.raft.isQuarantined && !replica.isOutOfService;
      }) ?? false
    );
  }
}
