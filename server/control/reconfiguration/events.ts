import {
  isActive,
  type Reconfiguration,
  type TrackedMove,
} from "../../../cluster/sharding/reconfiguration.ts";
import { circle } from "../../../cluster/sharding/tokens.ts";
import type { ClusterEvent } from "../../base/api/events.ts";

/** A reconfiguration as this node last saw it. */
interface Seen {
  readonly reconfiguration: Reconfiguration;
  readonly sinceMs: number;
}

/**
 * Reports the progress of reconfigurations as events. Every node does this, because every node
 * knows all reconfigurations. Reconfigurations that exist when the node starts are only reported
 * when they change.
 */
export class ReconfigurationEvents {
  readonly #clock: () => number;
  readonly #onEvent: (event: ClusterEvent) => void;
  #reconfigurations: readonly Reconfiguration[] | null = null;
  #seen: ReadonlyMap<number, Seen> | null = null;

  constructor(clock: () => number, onEvent: (event: ClusterEvent) => void) {
    this.#clock = clock;
    this.#onEvent = onEvent;
  }

  /**
   * Reports how the reconfigurations have changed since the last call. The first call reports
   * nothing.
   */
  update(reconfigurations: readonly Reconfiguration[]): void {
    if (reconfigurations === this.#reconfigurations) {
      return;
    }
    this.#reconfigurations = reconfigurations;
    const nowMs = this.#clock();
    const before = this.#seen;
    this.#seen = new Map(
      reconfigurations.map((reconfiguration) => [
        reconfiguration.id,
        { reconfiguration, sinceMs: before?.get(reconfiguration.id)?.sinceMs ?? nowMs },
      ]),
    );
    if (before === null) {
      return;
    }
    for (const reconfiguration of reconfigurations) {
      const known = before.get(reconfiguration.id);
      if (known?.reconfiguration !== reconfiguration) {
        this.#compare(known ?? null, reconfiguration, nowMs);
      }
    }
  }

  #compare(known: Seen | null, reconfiguration: Reconfiguration, nowMs: number): void {
    const about = reconfiguration.node === null ? {} : { nodeId: reconfiguration.node };
    const name = `job ${reconfiguration.id} (${reconfiguration.kind}${reconfiguration.node === null ? "" : ` ${reconfiguration.node}`})`;
    if (known === null) {
      this.#onEvent({
        kind: "job_started",
        detail: `${name} has started${reasonOf(reconfiguration)}`,
        ...about,
      });
    }
    const moved = reconfiguration.moves.filter(
      (move, index) =>
        move.state === "done" && known?.reconfiguration.moves[index]?.state === "moving",
    );
    for (const move of moved) {
      this.#onEvent({ kind: "replica_moved", detail: describe(move), shard: move.shard });
    }
    for (const [index, { from, to, hashes, state }] of reconfiguration.ring?.transfers.entries() ??
      []) {
      if (state === "done" && known?.reconfiguration.ring?.transfers[index]?.state === "moving") {
        const share = `${((100 * hashes) / circle).toPrecision(3)} % of the ring`;
        const detail = `shard ${from} has given ${share} to shard ${to}`;
        this.#onEvent({ kind: "arcs_moved", detail, shard: to });
      }
    }
    if (
      reconfiguration.waiting !== null &&
      reconfiguration.waiting !== known?.reconfiguration.waiting
    ) {
      this.#onEvent({
        kind: "job_waiting",
        detail: `${name} waits: ${reconfiguration.waiting}`,
        ...about,
      });
    }
    if (!isActive(reconfiguration)) {
      const durationMs = nowMs - (known?.sinceMs ?? nowMs);
      this.#onEvent({
        kind: "job_ended",
        detail: `${name} is ${reconfiguration.state}`,
        durationMs,
        ...about,
      });
    }
  }
}

/**
 * Returns why the cluster started a reconfiguration automatically, or what an operator has asked
 * for.
 */
function reasonOf({ kind, node, moves, ring, resize }: Reconfiguration): string {
  switch (kind) {
    case "replace":
      return `: no node reaches ${node} any more`;
    case "repair":
      return `: the replica on ${moves[0]?.from.join()} does not recover`;
    case "balance":
      return isExchange(moves)
        ? ": some nodes have much more data or load than others"
        : ": some nodes have more replicas than others, or a shard has too few";
    case "add_shards":
      return `: it adds ${ring?.count === 1 ? "a shard" : `${ring?.count} shards`}`;
    case "remove_shard":
      return `: it removes shard ${ring?.shards[0]}`;
    case "resize":
      return `: the replication factor changes from ${resize?.from} to ${resize?.to}`;
    case "drain":
    case "remove":
      return "";
  }
}

/** Returns whether each node receives as many replicas as it gives away. */
function isExchange(moves: readonly TrackedMove[]): boolean {
  const given = moves.flatMap(({ from }) => from).toSorted();
  const received = moves.flatMap(({ to }) => to).toSorted();
  return moves.length > 0 && given.join() === received.join();
}

function describe({ shard, from, to }: TrackedMove): string {
  const [lost, gained] = [from.join(" and "), to.join(" and ")];
  const how =
    gained === "" ? `left ${lost}` : lost === "" ? `added ${gained}` : `${lost} to ${gained}`;
  return `the replicas of shard ${shard} have moved: ${how}`;
}
