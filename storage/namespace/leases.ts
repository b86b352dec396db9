import { decodeWith } from "../codec/wire-codec.ts";
import { DeadlineHeap, type Timed } from "../state/deadline-heap.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { type History, noValue } from "./history.ts";
import { bytesOfId, idOfBytes } from "./message-codec.ts";
import { leaseField, type LeaseRow } from "./rows.ts";

/** The time at which a lease ends, on the clock of this replica. */
export interface LeaseDeadline extends Timed {
  readonly id: bigint;
  /** `LeaseRow.index`. */
  readonly index: number;
  readonly atMs: number;
}

/**
 * The leases of a namespace. Their deadlines are not part of the state: each replica counts from
 * the moment at which it applies a renewal or opens the state. So no lease ends early.
 */
export class Leases {
  readonly heap = new DeadlineHeap<LeaseDeadline>();
  /** Resolves when all deadlines have been read. Never rejects. */
  restored: Promise<void> = Promise.resolve();
  /** The reason why they could not be read, or null. */
  failure: Error | null = null;
  readonly #store: StateStore;
  readonly #history: History;
  readonly #clock: () => number;
  #deadlines = new Map<bigint, LeaseDeadline>();

  constructor(store: StateStore, history: History, clock: () => number) {
    this.#store = store;
    this.#history = history;
    this.#clock = clock;
    this.restart();
  }

  /** The ids of all leases, those that end first at the start. Await `restored` first. */
  get ids(): readonly bigint[] {
    return [...this.#deadlines.values()].sort((a, b) => a.atMs - b.atMs).map(({ id }) => id);
  }

  get(id: bigint): LeaseRow | null {
    const body = this.#store.get(stateTable.namespaceLeases, bytesOfId(id));
    return body === null ? null : decodeWith(leaseField.read, body);
  }

  remainingMs(id: bigint, { ttlSeconds }: LeaseRow): number {
    const leftMs = (this.#deadlines.get(id)?.atMs ?? Infinity) - this.#clock();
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

  /** Ends a lease that exists, and deletes its keys in one revision. */
  end(id: bigint): void {
    const history = this.#history;
    history.listOfLease(id, noValue, Infinity).forEach((key) => history.write(key, null, 0n));
    history.commit();
    this.#store.delete(this.#store.find(stateTable.namespaceLeases, bytesOfId(id)));
    history.counters.leases -= 1;
    this.#stop(id);
  }

  /** Lets every lease begin again with its whole time to live. */
  restart(): void {
    this.heap.clear();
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
    const atMs = this.#clock() + 1000 * ttlSeconds;
    const deadline = { id, index, atMs, wakeMs: atMs, place: -1 };
    this.#deadlines.set(id, deadline);
    this.heap.add(deadline);
  }

  #stop(id: bigint): void {
    const deadline = this.#deadlines.get(id);
    if (deadline !== undefined) {
      this.#deadlines.delete(id);
      this.heap.remove(deadline);
    }
  }
}
