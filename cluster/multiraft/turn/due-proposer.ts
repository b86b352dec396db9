import type { DueScope } from "../interfaces/state-machine.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { ProposalDone } from "../replica/proposals.ts";
import type { Replica } from "../replica/replica.ts";

/** Maximum number of commands that a leader proposes by itself at a tick, and in a piece. */
const dueCommandsMax: Readonly<Record<DueScope, number>> = { prompt: 256, all: 128 };

interface DueProposerHost extends Pick<GroupsHost, "options" | "state" | "mark"> {
  readonly turn: { fail(error: unknown): void };
}

/**
 * Proposes the commands that become due as time passes, such as expirations.
 *
 * A few are proposed at each tick. A backlog is bulk work: a shard has one piece of it under way at
 * a time, and each piece waits for `inBackground`. So a command of a client waits
 * for a few pieces at most, however much is due.
 */
export class DueProposer {
  readonly #host: DueProposerHost;
  /** The replicas with a piece that waits for its start, or for its outcome. */
  readonly #working = new WeakSet<Replica>();

  constructor(host: DueProposerHost) {
    this.#host = host;
  }

  /** Must be called for each replica at each tick. */
  tick(replica: Replica): void {
    if (replica.due.failure !== null) {
      replica.due.tick(this.#host.options.clock());
    }
    if (this.#mayPropose(replica)) {
      this.#propose(replica, "prompt");
      this.#planPiece(replica);
    }
  }

  #planPiece(replica: Replica): void {
    if (replica.machine.hasBacklog !== true || this.#working.has(replica)) {
      return;
    }
    this.#working.add(replica);
    this.#host.options.inBackground((onEnd) => {
      try {
        this.#beginPiece(replica, onEnd);
      } catch (error) {
        this.#host.turn.fail(error);
      }
    });
  }

  #beginPiece(replica: Replica, onEnd: () => void): void {
    const end = (): void => {
      this.#working.delete(replica);
      onEnd();
    };
    const done: ProposalDone = ({ type }) => {
      end();
      // After a failure, the next tick tries again.
      if (type === "applied") {
        this.#planPiece(replica);
      }
    };
    if (!this.#mayPropose(replica) || !this.#propose(replica, "all", done)) {
      end();
    }
  }

  #mayPropose({ raft, shard, isStopped, halt }: Replica): boolean {
    const { options, state } = this.#host;
    const isRunning = !isStopped && halt === null && !state.isStopped && !state.isHeld;
    return raft.isLeader && isRunning && options.refusesWrites?.(shard) !== true;
  }

  /** Returns whether `done` will get the outcome of the last command. */
  #propose(replica: Replica, scope: DueScope, done?: ProposalDone): boolean {
    const { machine, raft } = replica;
    const limit = dueCommandsMax[scope];
    const nowMs = this.#host.options.clock();
    const due = replica.due.take(machine, { limit, term: raft.term, scope, nowMs });
    for (const [at, command] of due.entries()) {
      // If a command is refused, `dueCommands` returns it again later.
      if (!replica.proposeDue(command, at === due.length - 1 ? done : undefined)) {
        return false;
      }
      this.#host.mark(replica);
    }
    return due.length > 0;
  }
}
