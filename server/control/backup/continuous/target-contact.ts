/**
 * A cluster is away if it has not reached its target for one interval and six seconds, or has lost
 * the majority of a shard. Its standby may have been promoted meanwhile. So when it returns,
 * clients wait until the writer has checked the target for a promotion, for three seconds at most.
 */
import { isDataShard } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../../../cluster/types.ts";
import type { NodeCore } from "../../../routing/node-core.ts";

/** The part of `TargetContact` that the writer of the chain tells the other nodes. */
export interface ContactReport {
  /** Time since the cluster last reached its target. Null if it has been away since. */
  readonly contactAgeMs: number | null;
  /** Whether the cluster has returned, and its first check of the target may still close it. */
  readonly isChecking: boolean;
}

/** Time by which a check may be late. It covers an election, and the appointment of a deputy. */
const lateMs = 6000;
/** The longest time for which clients wait for the first check. */
export const holdMs = 3000;
/** Time without a report of the writer after which a node acts as if it had just started. */
const staleMs = 5000;

/**
 * Tracks when the cluster last reached its target, and makes clients wait after an absence. The
 * writer passes that time on to the other nodes.
 */
export class TargetContact {
  readonly #core: NodeCore;
  #contactMs = -Infinity;
  /** The last time at which this node knew that no first check was running. */
  #admittedMs = -Infinity;
  #tickMs = -Infinity;
  #suspendedMs = Infinity;
  /** Each change of the meta shard's state restarts the time for which clients may wait. */
  #metaState = { name: "", sinceMs: -Infinity };
  #hold: PromiseWithResolvers<void> | null;

  constructor(core: NodeCore, isOn: boolean) {
    this.#core = core;
    this.#hold = isOn ? Promise.withResolvers() : null;
  }

  /** While clients must wait, it resolves at the end of that wait. Otherwise it is null. */
  get hold(): Promise<void> | null {
    return this.#hold?.promise ?? null;
  }

  /** Whether clients are admitted without a recent report, as after a pause of the process. */
  get isStale(): boolean {
    return this.#hold === null && this.#core.env.clock() - this.#admittedMs > staleMs;
  }

  get contactAgeMs(): number {
    return this.#core.env.clock() - this.#contactMs;
  }

  get isAway(): boolean {
    return this.contactAgeMs > this.#core.env.config.backupSegmentInterval + lateMs;
  }

  /** Whether the meta shard and all data shards have their majorities. */
  get isServing(): boolean {
    const { meta, majorities } = this.#core;
    const shards = meta.newestMap?.shards.filter(isDataShard) ?? [];
    return !majorities.isLost(metaShard) && !shards.some(({ id }) => majorities.isLost(id));
  }

  markReached(atMs: number): void {
    this.#contactMs = Math.max(this.#contactMs, atMs);
  }

  /** Marks the cluster as away until a check of the target succeeds. */
  markUnreachable(): void {
    this.#contactMs = -Infinity;
  }

  /** Adopts the writer's time of the last contact. */
  adopt(report: ContactReport | undefined, askedMs: number): void {
    if (report?.isChecking !== true) {
      this.#contactMs = askedMs - (report?.contactAgeMs ?? Infinity);
      this.admitClients();
    }
  }

  admitClients(): void {
    this.#admittedMs = this.#core.env.clock();
    this.#release();
  }

  /** Must be called with each tick while the cluster stores segments. */
  tick(): void {
    const { env, majorities, leaderOf } = this.#core;
    this.#countSuspension();
    const nowMs = env.clock();
    const isLost = majorities.isLost(metaShard);
    const name = isLost ? "lost" : leaderOf(metaShard) === null ? "electing" : "led";
    // Without a majority in contact, a request would wait in the router, and then precede the
    // check.
    const lacksContact = !majorities.isInContact(metaShard);
    if (lacksContact || name !== this.#metaState.name || nowMs - this.#tickMs > staleMs) {
      this.#metaState = { name, sinceMs: nowMs };
    }
    this.#tickMs = nowMs;
    if (!this.isServing) {
      this.markUnreachable();
    }
    this.#admittedMs = isLost ? -Infinity : this.#admittedMs;
    // Without the meta shard nothing can close the cluster, and its other shards must work.
    if (!isLost && nowMs - this.#admittedMs > staleMs && nowMs - this.#metaState.sinceMs < holdMs) {
      this.#hold ??= Promise.withResolvers();
    } else {
      this.#release();
    }
  }

  /** Counts a suspension of the machine, which stops the clock, like a pause of the process. */
  #countSuspension(): void {
    const suspendedMs = this.#core.env.suspendedMs();
    const missedMs = suspendedMs - this.#suspendedMs;
    this.#suspendedMs = suspendedMs;
    if (missedMs > staleMs) {
      this.#contactMs -= missedMs;
      this.#admittedMs -= missedMs;
      this.#tickMs -= missedMs;
    }
  }

  #release(): void {
    this.#hold?.resolve();
    this.#hold = null;
  }
}
