import type { NodeId } from "../../types.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { Replica } from "../replica/replica.ts";
import type { Outbox } from "./outbox.ts";

interface CommitNoticesOptions {
  readonly outbox: Outbox;
  readonly after: MultiRaftOptions["after"];
  /** Makes a turn run soon. */
  readonly schedule: () => void;
}

/**
 * Sends the commit index to followers when no log entries carry it.
 *
 * Most followers do not need it quickly. Clients get their answers from the leader, and a
 * linearizable read gets its index separately. So a notice is sent with the next frame that has
 * other messages. If there is none within a few milliseconds, the notice gets a frame of its own.
 * With one client at a time, this saves a third of all frames.
 *
 * A follower with a watch or a wait gets its notice at once. It asks for that whenever it
 * acknowledges entries, which it must do before any notice.
 */
export class CommitNotices {
  readonly #options: CommitNoticesOptions;
  /** Leaders with a follower that may not know the newest commit index. */
  readonly #pending = new Set<Replica>();
  /** The followers of each replica that have asked for prompt notices. No set is empty. */
  readonly #awaiting = new Map<Replica, Set<NodeId>>();
  #timer: { cancel(): void } | null = null;
  #isDue = false;

  constructor(options: CommitNoticesOptions) {
    this.#options = options;
  }

  /** Records what a follower has said with its latest acknowledgement. */
  heard(replica: Replica, follower: NodeId, awaitsCommit: boolean): void {
    const awaiting = this.#awaiting.get(replica);
    if (awaitsCommit) {
      this.#awaiting.set(replica, (awaiting ?? new Set<NodeId>()).add(follower));
    } else if (awaiting?.delete(follower) === true && awaiting.size === 0) {
      this.#awaiting.delete(replica);
    }
  }

  /**
   * Called after a replica was handled. Starts the delay for a notice if followers of this replica
   * may not know its commit index.
   */
  observe(replica: Replica): void {
    if (!replica.raft.isCommitUntold) {
      return;
    }
    this.#pending.add(replica);
    this.#timer ??= this.#options.after(delayMs, () => {
      this.#timer = null;
      this.#isDue = true;
      this.#options.schedule();
    });
  }

  /**
   * Adds notices for the followers that wait for them, and after the delay for all. Before that,
   * the others get theirs if a frame is sent to them anyway. They get none while a write is in
   * flight, because the entries of the next commands will carry the commit index.
   */
  collect(mayWrite: boolean): void {
    const { outbox } = this.#options;
    const isDue = this.#isDue;
    if (!isDue && !mayWrite && this.#awaiting.size === 0) {
      return;
    }
    this.#isDue = false;
    for (const replica of this.#pending) {
      const awaiting = this.#awaiting.get(replica);
      const isWanted = (to: NodeId): boolean =>
        isDue || awaiting?.has(to) === true || (mayWrite && outbox.hasFor(to));
      for (const notice of replica.raft.commitNotices(isWanted)) {
        outbox.addMessage(replica.shard, notice);
      }
      if (!replica.raft.isCommitUntold) {
        this.#pending.delete(replica);
      }
    }
    if (this.#pending.size === 0) {
      this.stop();
    }
  }

  remove(replica: Replica): void {
    this.#awaiting.delete(replica);
    this.#pending.delete(replica);
  }

  /** Cancels the timer. It starts again when `observe` finds a replica that needs a notice. */
  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }
}

/** Maximum delay of a notice. Under load, another frame is usually sent within this time. */
const delayMs = 5;
