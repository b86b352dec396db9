import type { NarrowRound } from "../../raft/role.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { Replica } from "../replica/replica.ts";

/**
 * A leader confirms reads in a narrow round: it asks only as many followers as a majority needs.
 * This class makes it ask all members when an answer is overdue, because Raft's ticks are too
 * coarse for that. All groups share one timer, since nearly every round is answered in time.
 */
export class NarrowRounds {
  readonly #host: GroupsHost;
  readonly #open = new Map<Replica, { readonly round: NarrowRound; readonly dueMs: number }>();
  #timer: { cancel(): void } | null = null;
  #timerMs = Infinity;

  constructor(host: GroupsHost) {
    this.#host = host;
  }

  /** Must be called after each change of a replica. */
  observe(replica: Replica): void {
    const round = replica.raft.narrowRound;
    if (round === null || this.#open.get(replica)?.round === round) {
      return;
    }
    const timeoutMs = Math.max(
      ...round.members.map((peer) => this.#host.peers.responseTimeoutMs(peer)),
    );
    const dueMs = this.#host.options.clock() + timeoutMs;
    this.#open.set(replica, { round, dueMs });
    this.#checkAt(dueMs);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #checkAt(dueMs: number): void {
    if (dueMs < this.#timerMs) {
      const { after, clock } = this.#host.options;
      this.#timer?.cancel();
      this.#timerMs = dueMs;
      this.#timer = after(Math.max(1, Math.ceil(dueMs - clock())), () => this.#check());
    }
  }

  #check(): void {
    this.#timerMs = Infinity;
    const nowMs = this.#host.options.clock();
    for (const [replica, { round, dueMs }] of this.#open) {
      if (replica.isStopped || replica.raft.narrowRound !== round) {
        this.#open.delete(replica);
      } else if (dueMs <= nowMs) {
        this.#open.delete(replica);
        replica.raft.widenRound();
        this.#host.mark(replica);
      } else {
        this.#checkAt(dueMs);
      }
    }
  }
}
