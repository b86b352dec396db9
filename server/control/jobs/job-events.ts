import { isActive, type ClusterJob, type JobMove } from "../../../cluster/sharding/jobs.ts";
import { circle } from "../../../cluster/sharding/tokens.ts";
import type { ClusterEvent } from "../../base/api/events.ts";

/** A job as this node last saw it. */
interface Seen {
  readonly job: ClusterJob;
  readonly sinceMs: number;
}

/**
 * Reports the progress of jobs as events. Every node does this, because every node knows all jobs.
 * Jobs that exist when the node starts are only reported when they change.
 */
export class JobEvents {
  readonly #clock: () => number;
  readonly #onEvent: (event: ClusterEvent) => void;
  #jobs: readonly ClusterJob[] | null = null;
  #seen: ReadonlyMap<number, Seen> | null = null;

  constructor(clock: () => number, onEvent: (event: ClusterEvent) => void) {
    this.#clock = clock;
    this.#onEvent = onEvent;
  }

  /** Reports how the jobs have changed since the last call. The first call reports nothing. */
  update(jobs: readonly ClusterJob[]): void {
    if (jobs === this.#jobs) {
      return;
    }
    this.#jobs = jobs;
    const nowMs = this.#clock();
    const before = this.#seen;
    this.#seen = new Map(
      jobs.map((job) => [job.id, { job, sinceMs: before?.get(job.id)?.sinceMs ?? nowMs }]),
    );
    if (before === null) {
      return;
    }
    for (const job of jobs) {
      const known = before.get(job.id);
      if (known?.job !== job) {
        this.#compare(known ?? null, job, nowMs);
      }
    }
  }

  #compare(known: Seen | null, job: ClusterJob, nowMs: number): void {
    const about = job.node === null ? {} : { nodeId: job.node };
    const name = `job ${job.id} (${job.kind}${job.node === null ? "" : ` ${job.node}`})`;
    if (known === null) {
      this.#onEvent({
        kind: "job_started",
        detail: `${name} has started${reasonOf(job)}`,
        ...about,
      });
    }
    const moved = job.moves.filter(
      (move, index) => move.state === "done" && known?.job.moves[index]?.state === "moving",
    );
    for (const move of moved) {
      this.#onEvent({ kind: "replica_moved", detail: describe(move), shard: move.shard });
    }
    for (const [index, { from, to, hashes, state }] of job.ring?.transfers.entries() ?? []) {
      if (state === "done" && known?.job.ring?.transfers[index]?.state === "moving") {
        const share = `${((100 * hashes) / circle).toPrecision(3)} % of the ring`;
        const detail = `shard ${from} has given ${share} to shard ${to}`;
        this.#onEvent({ kind: "arcs_moved", detail, shard: to });
      }
    }
    if (job.waiting !== null && job.waiting !== known?.job.waiting) {
      this.#onEvent({ kind: "job_waiting", detail: `${name} waits: ${job.waiting}`, ...about });
    }
    if (!isActive(job)) {
      const durationMs = nowMs - (known?.sinceMs ?? nowMs);
      this.#onEvent({ kind: "job_ended", detail: `${name} is ${job.state}`, durationMs, ...about });
    }
  }
}

/** Returns why the cluster started a job automatically, or what an operator has asked for. */
function reasonOf({ kind, node, moves, ring, resize }: ClusterJob): string {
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
function isExchange(moves: readonly JobMove[]): boolean {
  const given = moves.flatMap(({ from }) => from).toSorted();
  const received = moves.flatMap(({ to }) => to).toSorted();
  return moves.length > 0 && given.join() === received.join();
}

function describe({ shard, from, to }: JobMove): string {
  const [lost, gained] = [from.join(" and "), to.join(" and ")];
  const how =
    gained === "" ? `left ${lost}` : lost === "" ? `added ${gained}` : `${lost} to ${gained}`;
  return `the replicas of shard ${shard} have moved: ${how}`;
}
