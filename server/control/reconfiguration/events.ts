import {
  isActive,
  type Reconfiguration,
  type TrackedMove,
} from "../../../cluster/sharding/reconfiguration.ts";
import { circle } from "../../../cluster/sharding/tokens.ts";
import type { ClusterEvent } from "../../base/api/events.ts";

/**
 * Reports the progress of reconfigurations as events, on every node. Those that exist when the node
 * starts are reported only when they change.
 */
export class ReconfigurationEvents {
  readonly #clock: () => number;
  readonly #onEvent: (event: ClusterEvent) => void;
  #last: readonly Reconfiguration[] | null = null;
  /** When this node first saw each reconfiguration, by id. */
  #sinceMs: ReadonlyMap<number, number> = new Map();

  constructor(clock: () => number, onEvent: (event: ClusterEvent) => void) {
    this.#clock = clock;
    this.#onEvent = onEvent;
  }

  /** Reports the changes since the last call. The first call reports nothing. */
  update(reconfigurations: readonly Reconfiguration[]): void {
    const before = this.#last;
    if (reconfigurations === before) {
      return;
    }
    this.#last = reconfigurations;
    const nowMs = this.#clock();
    this.#sinceMs = new Map(reconfigurations.map(({ id }) => [id, this.#sinceMs.get(id) ?? nowMs]));
    if (before === null) {
      return;
    }
    for (const current of reconfigurations) {
      const previous = before.find(({ id }) => id === current.id);
      if (previous !== current) {
        this.#compare(previous, current, nowMs);
      }
    }
  }

  #compare(previous: Reconfiguration | undefined, current: Reconfiguration, nowMs: number): void {
    const { id, kind, node, moves, ring, waiting } = current;
    const about = node === null ? {} : { nodeId: node };
    const name = `job ${id} (${kind}${node === null ? "" : ` ${node}`})`;
    if (previous === undefined) {
      const detail = `${name} has started${reasonOf(current)}`;
      this.#onEvent({ kind: "job_started", detail, ...about });
    }
    for (const [index, move] of moves.entries()) {
      if (move.state === "done" && previous?.moves[index]?.state === "moving") {
        this.#onEvent({ kind: "replica_moved", detail: describe(move), shard: move.shard });
      }
    }
    for (const [index, { from, to, hashes, state }] of ring?.transfers.entries() ?? []) {
      if (state === "done" && previous?.ring?.transfers[index]?.state === "moving") {
        const share = `${((100 * hashes) / circle).toPrecision(3)} % of the ring`;
        const detail = `shard ${from} has given ${share} to shard ${to}`;
        this.#onEvent({ kind: "arcs_moved", detail, shard: to });
      }
    }
    if (waiting !== null && waiting !== previous?.waiting) {
      this.#onEvent({ kind: "job_waiting", detail: `${name} waits: ${waiting}`, ...about });
    }
    if (!isActive(current)) {
      const detail = `${name} is ${current.state}`;
      const durationMs = nowMs - (this.#sinceMs.get(id) ?? nowMs);
      this.#onEvent({ kind: "job_ended", detail, durationMs, ...about });
    }
  }
}

/** Returns why the cluster has started a change by itself, or what an operator has asked for. */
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
  const lost = from.join(" and ");
  const gained = to.join(" and ");
  const how =
    gained === "" ? `left ${lost}` : lost === "" ? `added ${gained}` : `${lost} to ${gained}`;
  return `the replicas of shard ${shard} have moved: ${how}`;
}
