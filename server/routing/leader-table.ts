import type { Halt } from "../../cluster/halt.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { Timers } from "../base/runtime/timers.ts";

/** Latest information about the leader of a shard. */
interface Entry {
  readonly leader: NodeId | null;
  readonly term: number;
  /** Time at which the shard last had a leader, as far as this node knows. */
  readonly ledMs: number;
  /** Why the shard has halted, if the leader of this term has said that it has. */
  readonly halt: Halt | null;
}

/**
 * The last known leader of each shard. Leaders report themselves to all nodes, and the replicas on
 * this node report whom they follow. Requests for a shard without a leader wait here until a leader
 * is reported.
 */
export class LeaderTable {
  readonly #timers: Timers;
  readonly #clock: () => number;
  readonly #startMs: number;
  readonly #entries = new Map<ShardId, Entry>();
  readonly #waiting = new Map<ShardId, Set<() => void>>();

  constructor(timers: Timers, clock: () => number) {
    this.#timers = timers;
    this.#clock = clock;
    this.#startMs = clock();
  }

  /** Returns the last known leader of a shard, or null. */
  leader(shard: ShardId): NodeId | null {
    return this.#entries.get(shard)?.leader ?? null;
  }

  /** Returns why a shard has halted, according to its leader on another node, or null. */
  halt(shard: ShardId): Halt | null {
    return this.#entries.get(shard)?.halt ?? null;
  }

  /** Returns the newest term that was reported for a shard, or 0. */
  term(shard: ShardId): number {
    return this.#entries.get(shard)?.term ?? 0;
  }

  /**
   * Returns the time since the leader of a shard was last reported. For a shard that never had a
   * leader, returns the time since this node has started.
   */
  ageMs(shard: ShardId): number {
    return this.#clock() - (this.#entries.get(shard)?.ledMs ?? this.#startMs);
  }

  /**
   * Records the leader of a term, or that a replica on this node knows no leader. Wakes the
   * requests that wait for a leader. Returns false if the information is older than what this node
   * knows. Only the leader itself knows `halt`.
   */
  report(shard: ShardId, leader: NodeId | null, term: number, halt?: Halt | null): boolean {
    const known = this.#entries.get(shard);
    if (known !== undefined && term < known.term) {
      return false;
    }
    const ledMs = leader === null ? (known?.ledMs ?? this.#startMs) : this.#clock();
    const knownHalt = known?.term === term ? known.halt : null;
    this.#entries.set(shard, { leader, term, ledMs, halt: halt === undefined ? knownHalt : halt });
    if (leader !== null) {
      this.#wake(shard);
    }
    return true;
  }

  /**
   * Records the leader of a shard according to another node. The term is not known, so the next
   * report replaces this information.
   */
  suggest(shard: ShardId, leader: NodeId): void {
    this.report(shard, leader, this.#entries.get(shard)?.term ?? 0);
  }

  /** Removes the recorded leader of a shard, because that node did not act as the leader. */
  doubt(shard: ShardId): void {
    this.report(shard, null, this.#entries.get(shard)?.term ?? 0);
  }

  /** Resolves when a leader of the shard is reported, or after `timeoutMs`. */
  changed(shard: ShardId, timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      let waiting = this.#waiting.get(shard);
      if (waiting === undefined) {
        waiting = new Set();
        this.#waiting.set(shard, waiting);
      }
      const wake = (): void => {
        timer.cancel();
        const others = this.#waiting.get(shard);
        if (others?.delete(wake) === true && others.size === 0) {
          this.#waiting.delete(shard);
        }
        resolve();
      };
      const timer = this.#timers.after(timeoutMs, wake);
      waiting.add(wake);
    });
  }

  forget(isDeleted: (shard: ShardId) => boolean): void {
    for (const shard of [...this.#entries.keys()].filter(isDeleted)) {
      this.#entries.delete(shard);
    }
  }

  wakeAll(): void {
    for (const shard of [...this.#waiting.keys()]) {
      this.#wake(shard);
    }
  }

  #wake(shard: ShardId): void {
    const waiting = this.#waiting.get(shard);
    if (waiting !== undefined) {
      this.#waiting.delete(shard);
      for (const wake of waiting) {
        wake();
      }
    }
  }
}
