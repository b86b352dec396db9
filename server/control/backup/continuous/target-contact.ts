import { isDataShard } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../../../cluster/types.ts";
import type { NodeCore } from "../../../routing/node-core.ts";

/** The part of `TargetContact` that the writer of the chain tells the other nodes. */
export interface ContactReport {
  /** Time since the cluster last reached its target. Null if it has been away since. */
  readonly contactAgeMs: number | null;
  /** Whether it is back, and its first look at the target may still close it. */
  readonly isChecking: boolean;
}

/** Time by which a look may be late. It covers an election, and the appointment of a deputy. */
const lateMs = 6000;
/** The longest time for which clients wait for the first look. */
export const holdMs = 3000;
/** Time without news of the writer after which a node counts as one that has just started. */
const staleMs = 5000;

/**
 * Knows whether the cluster has run and reached its target without a break. Each node keeps this in
 * its memory, so it outlasts a rolling restart, but no restart of all nodes.
 */
export class TargetContact {
  readonly #core: NodeCore;
  #contactMs = -Infinity;
  /** The last time at which no first look was known to be under way. */
  #admittedMs = -Infinity;
  #tickMs = -Infinity;
  #suspendedMs = Infinity;
  /** Each change of the state of the meta shard begins a new time for which clients may wait. */
  #stage = { name: "", sinceMs: -Infinity };
  #hold: PromiseWithResolvers<void> | null;

  constructor(core: NodeCore, isOn: boolean) {
    this.#core = core;
    this.#hold = isOn ? Promise.withResolvers() : null;
  }

  /** While clients must wait, it resolves at the end of that wait. Otherwise it is null. */
  get hold(): Promise<void> | null {
    return this.#hold?.promise ?? null;
  }

  /** Whether clients are let in without recent news, so that the last tick may be out of date. */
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

  /** Notes that the cluster has reached its target at a time. */
  markReached(atMs: number): void {
    this.#contactMs = Math.max(this.#contactMs, atMs);
  }

  /** Notes a break. Only a look at the target ends it. */
  markUnreachable(): void {
    this.#contactMs = -Infinity;
  }

  /** Takes over what the writer knows. A writer of release 0.5.0 tells nothing. */
  adopt(report: ContactReport | undefined, askedMs: number): void {
    // A new writer may be about to ask what this node knows.
    if (report?.isChecking !== true) {
      this.#contactMs = askedMs - (report?.contactAgeMs ?? Infinity);
      this.admitClients();
    }
  }

  /** Lets clients in. */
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
    // Without a majority in contact, a request would wait in the router, and then precede the look.
    const lacksContact = !majorities.isInContact(metaShard);
    if (lacksContact || name !== this.#stage.name || nowMs - this.#tickMs > staleMs) {
      this.#stage = { name, sinceMs: nowMs };
    }
    this.#tickMs = nowMs;
    if (!this.isServing) {
      this.markUnreachable();
    }
    this.#admittedMs = isLost ? -Infinity : this.#admittedMs;
    // Without the meta shard nothing can close the cluster, and its other shards must work.
    if (!isLost && nowMs - this.#admittedMs > staleMs && nowMs - this.#stage.sinceMs < holdMs) {
      this.#hold ??= Promise.withResolvers();
    } else {
      this.#release();
    }
  }

  /** Lets a suspension of the machine count like a pause of the process. */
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
