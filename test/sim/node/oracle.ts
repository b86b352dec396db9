import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { StateDifference } from "../../../cluster/multiraft/interfaces/events.ts";
import type { Frame } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { uniquePart } from "../../checkers/applied-once.ts";
import type { Change } from "../../checkers/watches.ts";
import { check, Violation } from "../violation.ts";
import type { Machine } from "./machine.ts";
import { text } from "./simulated-door.ts";

/** An entry that a replica has applied. */
export interface Place {
  readonly shard: ShardId;
  readonly index: number;
  readonly term: number;
  /** The time at which a recovery has restarted the shard without this entry, or null. */
  lostMs: number | null;
}

/**
 * Observes all replicas and compares them. On all nodes, and after every restart, the following
 * must be equal: the changes of each entry, the digest at each index, the leader of each term, and
 * the committed entries.
 */
export class Oracle {
  /** The changes of each entry, by shard and index. */
  readonly changes = new Map<number, Map<number, readonly Change[]>>();
  readonly #places = new Map<readonly Change[], Place>();
  /** The replica that was changed on purpose, if any. */
  #odd: { readonly node: NodeId; readonly shard: ShardId } | null = null;
  #isRenewed = false;
  #foundCount = 0;
  readonly #digests = new Map<string, string>();
  readonly #leaders = new Map<string, NodeId>();
  readonly #committed = new Map<string, number>();
  readonly #jobs = new Map<string, string>();
  readonly #seenJobs = new WeakSet<Reconfiguration>();
  /**
   * Clients write unique values. A second change with the same value means that a write was applied
   * twice.
   */
  readonly #valuesAt = new Map<string, Place>();
  /** For each stopping node, the first term in which it took over the leadership of each shard. */
  readonly #takeovers = new Map<NodeId, Map<ShardId, number>>();

  /**
   * Records that a replica was changed on purpose. The other replicas must detect it. May be called
   * once per run.
   */
  diverged(node: NodeId, shard: ShardId): void {
    this.#odd = { node, shard };
  }

  /**
   * Records that a replica has installed a snapshot. If it was changed on purpose, it no longer
   * differs from the other replicas.
   */
  renewed(node: NodeId, shard: ShardId): void {
    this.#isRenewed ||= this.#isOdd(node, shard);
  }

  #isOdd(node: NodeId, shard: ShardId): boolean {
    return this.#odd?.node === node && this.#odd.shard === shard && !this.#isRenewed;
  }

  /**
   * Number of replicas that were changed on purpose, and number of reports that found such a
   * replica. `isOpen` is true until the changed replica has received a snapshot.
   */
  get oddOnes(): { readonly made: number; readonly found: number; readonly isOpen: boolean } {
    const made = this.#odd === null ? 0 : 1;
    return { made, found: this.#foundCount, isOpen: made === 1 && !this.#isRenewed };
  }

  /**
   * Checks a report of `node` that replicas differ. The report must be about the replica that was
   * changed on purpose. But this replica may have recovered before the report arrives.
   */
  differs(node: NodeId, shard: ShardId, { type, index, odd }: StateDifference): void {
    const made = this.#odd;
    const isTrue =
      made !== null &&
      made.shard === shard &&
      type !== "split" &&
      odd.every((id) => id === made.node);
    if (!isTrue) {
      throw new Violation("no-false-alarm", `${node}: ${type} ${odd.join()} at ${shard}/${index}`);
    }
    this.#foundCount += type === "odd" ? 1 : 0;
  }

  /**
   * Checks that a replica with a wrong state serves no requests. Called after the node has taken
   * this replica out of service.
   */
  leaves(multiRaft: MultiRaft, shard: ShardId): void {
    const isServing = multiRaft.replica(shard)?.canServe ?? false;
    const read = multiRaft.read(shard, () => {});
    const write = multiRaft.propose(shard, new Uint8Array(0), () => {});
    if (isServing || read === null || write === null) {
      throw new Violation("odd-is-silent", `shard ${shard}: ${isServing}, ${read}, ${write}`);
    }
  }

  /** Takes the changes of an entry. Returns its place if no replica has applied it before. */
  applied(node: NodeId, { shard, index, events }: ShardChanges, reach: () => Place): Place | null {
    const known = this.changes.get(shard) ?? new Map<number, readonly Change[]>();
    this.changes.set(shard, known);
    const changes = events.map((event) => ({ key: text(event.key), text: describeChange(event) }));
    const before = known.get(index);
    if (before !== undefined && this.#places.get(before)?.lostMs === null) {
      const [now, then] = [changes, before].map((each) => each.map((it) => it.text).join());
      check(
        now === then,
        "same-changes",
        () => `${shard}/${index}: ${node} did ${now}, another ${then}`,
      );
      return null;
    }
    const place = reach();
    known.set(index, changes);
    this.#places.set(changes, place);
    this.#noteValues(place, events);
    return place;
  }

  /** Returns the entry that has written a unique value, or null if it was never written. */
  placeOf(key: string, value: string): Place | null {
    return this.#valuesAt.get(`${key}=${value}`) ?? null;
  }

  /** Forgets the log of a shard that begins a new one. */
  forget(shard: ShardId): void {
    for (const known of [this.#digests, this.#leaders, this.#committed]) {
      [...known.keys()]
        .filter((at) => at.startsWith(`${shard}/`))
        .forEach((at) => known.delete(at));
    }
    if (shard === metaShard) {
      this.#jobs.clear();
    }
  }

  /**
   * Checks that a stopping process does not take over leaderships. One takeover per shard is
   * allowed, because another node may have requested it before the process began to stop.
   */
  sent(node: NodeId, { isStopping, messages }: Frame): void {
    if (!isStopping) {
      this.#takeovers.delete(node);
      return;
    }
    const terms = this.#takeovers.get(node) ?? new Map<ShardId, number>();
    this.#takeovers.set(node, terms);
    for (const { shard, message } of messages) {
      if (message.type !== "RequestVote" || !message.isTransfer) {
        continue;
      }
      const first = terms.get(shard) ?? message.term;
      terms.set(shard, first);
      if (first !== message.term) {
        throw new Violation(
          "stopping-does-not-lead",
          `${node} took shard ${shard} over in the terms ${first} and ${message.term}`,
        );
      }
    }
  }

  /**
   * Checks that every step of a job is the same on all nodes. In particular, a late step of an old
   * mover must not replace a newer step.
   */
  #lookAtJobs(reconfigurations: readonly Reconfiguration[]): void {
    for (const job of reconfigurations) {
      if (!this.#seenJobs.has(job)) {
        this.#seenJobs.add(job);
        const place = `${job.id}/${job.step}`;
        this.#same(this.#jobs, place, JSON.stringify(job), "same-jobs", "job");
      }
    }
  }

  /** Compares the current state of all replicas. */
  look(machines: readonly Machine[], isObserved = (_replica: Replica): boolean => true): void {
    for (const { id, place: at, process, agreedLevel } of machines) {
      const replicas = [...(process?.node.multiRaft.replicas() ?? [])].filter(isObserved);
      for (const { shard, raft, machine, state } of replicas) {
        if (shard === metaShard) {
          this.#lookAtJobs(process?.node.meta.reconfigurations ?? []);
        }
        if (raft.isLeader) {
          this.#same(this.#leaders, `${shard}/${raft.term}`, at, "one-leader", "leads in");
        }
        const { commitIndex } = raft;
        const term = raft.termAt(commitIndex);
        if (term !== null) {
          this.#same(this.#committed, `${shard}/${commitIndex}`, term, "same-log", "committed at");
        }
        // Do not use `replicas.machine`. It would make followers apply entries that they may still
        // delay.
        const level = machine instanceof KvStateMachine ? machine.featureLevel : agreedLevel;
        if (level > agreedLevel) {
          throw new Violation("old-is-understood", `${id} at ${agreedLevel}, ${shard} at ${level}`);
        }
        const place = `${shard}/${machine.appliedIndex}`;
        if (!raft.isQuarantined && this.#isOdd(id, shard)) {
          // The process may have ended after it had installed the snapshot, but before it could
          // report this. Then the digest shows that the replica has recovered.
          this.#isRenewed = this.#digests.get(place) === machine.digest;
        } else if (!raft.isQuarantined && !state.isTorn) {
          this.#same(this.#digests, place, machine.digest, "same-digest", "digests at");
        }
      }
    }
  }

  #same<T>(known: Map<string, T>, place: string, value: T, promise: string, what: string): void {
    const before = known.get(place) ?? value;
    known.set(place, before);
    if (before !== value) {
      throw new Violation(promise, `${String(before)} and ${String(value)}: ${what} ${place}`);
    }
  }

  #noteValues(place: Place, events: ShardChanges["events"]): void {
    for (const { kind, key, record } of events) {
      const token = kind === "put" && record !== null ? uniquePart(text(record.value)) : null;
      if (token !== null) {
        const write = `${text(key)}=${token}`;
        const before = this.#valuesAt.get(write);
        check(before?.lostMs !== null, "applied-once", () => {
          return `${write} was written at ${JSON.stringify([before, place])}`;
        });
        this.#valuesAt.set(write, place);
      }
    }
  }
}

/** Describes a change in one line, without the previous value. */
export function describeChange({ kind, key, record, revision }: ChangeEvent): string {
  const value = record === null ? "" : `=${text(record.value)}`;
  return `${kind} ${text(key)}${value}@${revision}`;
}
