import type { Term } from "../../cluster/types.ts";
import { DeadlineHeap, type HeapItem } from "../state/deadline-heap.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { NamespaceHistory } from "./history.ts";
import { bytesOfId, idOfBytes } from "./message-codec.ts";
import { leaseField, type LeaseRow } from "./rows.ts";

/** The time of a lease, on the clock of this replica. `wakeMs` may be before its end. */
interface LeaseDeadline extends HeapItem, LeaseRow {
  readonly id: bigint;
  renewedMs: number;
  /** The term in which this replica has proposed the expiration, or null. */
  endingTerm: Term | null;
}

/** Pause between two calls of `lead` from which the leader counts as frozen. */
const frozenMs = 1500;
/** Time after which an expiration is proposed again if it was not applied. */
const reofferMs = 2000;
/** Number of leases that one call of `takeEnded` looks at. */
const checksMax = 4096;

/**
 * The leases of a namespace. Their deadlines are not part of the state: each replica counts from
 * the moment at which it applies a renewal, opens the state or begins to lead. So no lease ends
 * early.
 */
export class Leases {
  /** Resolves when all deadlines have been read. Never rejects. */
  restored: Promise<void> = Promise.resolve();
  /** The reason why they could not be read, or null. */
  failure: Error | null = null;
  readonly #store: StateStore;
  readonly #history: NamespaceHistory;
  readonly #clock: () => number;
  readonly #heap = new DeadlineHeap<LeaseDeadline>();
  #deadlines = new Map<bigint, LeaseDeadline>();
  /** The last call of `lead`. */
  #leaderTerm: Term | null = null;
  #leaderSeenMs = -Infinity;
  /** Every lease counts as renewed at this time. */
  #allRenewedMs = -Infinity;

  constructor(store: StateStore, history: NamespaceHistory, clock: () => number) {
    this.#store = store;
    this.#history = history;
    this.#clock = clock;
    this.restart();
  }

  /** The ids of all leases, those that end first at the start. Await `restored` first. */
  get ids(): readonly bigint[] {
    const all = [...this.#deadlines.values()];
    return all.sort((a, b) => this.#endMs(a) - this.#endMs(b)).map(({ id }) => id);
  }

  get(id: bigint): LeaseRow | null {
    return this.#store.read(stateTable.namespaceLeases, bytesOfId(id), leaseField.read);
  }

  remainingMs(id: bigint, { ttlSeconds }: LeaseRow): number {
    const deadline = this.#deadlines.get(id);
    const leftMs = deadline === undefined ? Infinity : this.#endMs(deadline) - this.#clock();
    return Math.floor(Math.max(0, Math.min(1000 * ttlSeconds - 1, leftMs)));
  }

  /** Creates or renews a lease. */
  keep(id: bigint, ttlSeconds: number): void {
    const row = this.#store.find(stateTable.namespaceLeases, bytesOfId(id));
    const lease = { ttlSeconds, index: this.#store.appliedIndex };
    this.#history.counters.leases += Number(row.record === null);
    this.#store.put(row, leaseField.write, lease);
    this.#start(id, lease);
  }

  /** Ends a lease that exists. The caller deletes its keys. */
  end(id: bigint): void {
    this.#store.delete(this.#store.find(stateTable.namespaceLeases, bytesOfId(id)));
    this.#history.counters.leases -= 1;
    this.#stop(id);
  }

  /**
   * Must be called regularly while this replica is the leader. After an election or a freeze, every
   * lease gets its whole time to live again, because its client may have been unable to renew it.
   */
  lead(term: Term): void {
    const nowMs = this.#clock();
    if (term !== this.#leaderTerm || nowMs - this.#leaderSeenMs > frozenMs) {
      this.renewAll();
    }
    this.#leaderTerm = term;
    this.#leaderSeenMs = nowMs;
  }

  /**
   * Renews a lease in this replica's memory only. Call `lead` first. Returns the time to live, or 0
   * if there is no such lease. Returns null if its expiration is proposed in this term.
   */
  renew(id: bigint): number | null {
    const deadline = this.#deadlines.get(id);
    if (deadline === undefined) {
      // If the lease exists, its time begins when `restart` has read it.
      return this.get(id)?.ttlSeconds ?? 0;
    }
    if (deadline.endingTerm === this.#leaderTerm) {
      return null;
    }
    deadline.renewedMs = this.#clock();
    return deadline.ttlSeconds;
  }

  /** Gives every lease its whole time to live, in constant time. */
  renewAll(): void {
    this.#allRenewedMs = this.#clock();
  }

  /** Yields the leases whose time is over. The caller must propose the expiration of each. */
  *takeEnded(): Generator<{ readonly id: bigint; readonly index: number }> {
    const nowMs = this.#clock();
    for (let checks = 0; checks < checksMax; checks++) {
      const first = this.#heap.first;
      if (first === undefined || first.wakeMs > nowMs) {
        return;
      }
      const endMs = this.#endMs(first);
      this.#heap.move(first, endMs > nowMs ? endMs : nowMs + reofferMs);
      if (endMs <= nowMs) {
        first.endingTerm = this.#leaderTerm;
        yield first;
      }
    }
  }

  /** Forgets all deadlines, and reads the leases of a state that has been replaced. */
  restart(): void {
    this.#heap.clear();
    this.#deadlines = new Map();
    this.failure = null;
    if (this.#history.counters.leases > 0) {
      const own = this.#deadlines;
      this.restored = this.#restore(own).catch((cause: unknown) => {
        if (own === this.#deadlines) {
          this.failure = new Error("reading the leases of the state failed", { cause });
        }
      });
    }
  }

  async #restore(own: ReadonlyMap<bigint, LeaseDeadline>): Promise<void> {
    const scan = this.#store.scan(stateTable.namespaceLeases, soleRow, null);
    try {
      for (let rows = await scan.next(500); rows.length > 0; rows = await scan.next(500)) {
        if (own !== this.#deadlines) {
          return;
        }
        for (const id of rows.map(({ key }) => idOfBytes(key))) {
          // The lease may have ended since the scan began.
          const lease = own.has(id) ? null : this.get(id);
          if (lease !== null) {
            this.#start(id, lease);
          }
        }
      }
    } finally {
      await scan.close();
    }
  }

  #start(id: bigint, { ttlSeconds, index }: LeaseRow): void {
    this.#stop(id);
    const renewedMs = this.#clock();
    const deadline = { id, index, ttlSeconds, renewedMs, endingTerm: null, wakeMs: 0, place: -1 };
    deadline.wakeMs = this.#endMs(deadline);
    this.#deadlines.set(id, deadline);
    this.#heap.add(deadline);
  }

  #endMs({ renewedMs, ttlSeconds }: LeaseDeadline): number {
    return Math.max(renewedMs, this.#allRenewedMs) + 1000 * ttlSeconds;
  }

  #stop(id: bigint): void {
    const deadline = this.#deadlines.get(id);
    if (deadline !== undefined) {
      this.#deadlines.delete(id);
      this.#heap.remove(deadline);
    }
  }
}
