import { InFlight } from "../../in-flight.ts";
import type { Entry, LogIndex, Term } from "../../types.ts";
import type { ProposalLimits } from "../interfaces/options.ts";
import type { AppliedResult } from "../interfaces/state-machine.ts";
import { isHeavy, type TurnBudget } from "./turn-limits.ts";

/**
 * Outcome of a command.
 * - `applied`: the command was executed.
 * - `refused`: the command is in no log. It will not be executed.
 * - `dropped`: another entry took its place in the log. It will not be executed.
 * - `unknown`: the command is in a log, and may or may not be executed.
 */
export type ProposalOutcome =
  | { readonly type: "applied"; readonly result: AppliedResult }
  | { readonly type: "refused"; readonly reason: "not_leader" | "overloaded" | "stopped" }
  | { readonly type: "dropped" }
  | { readonly type: "unknown" };

/** Called once with the outcome of a command. Must not throw. */
export type ProposalDone = (outcome: ProposalOutcome) => void;

/** Called with the index of the command's entry when the command is in the log. Used for traces. */
export type ProposalLogged = (index: LogIndex) => void;

interface Waiting {
  readonly term: Term;
  readonly done: readonly ProposalDone[];
  /** Callers that wait for an entry of an older term at the same index. Null for none. */
  readonly older: Waiting | null;
}

interface Queued {
  readonly command: Uint8Array;
  readonly done: ProposalDone;
  /** Cost of applying the command, in bytes. See `TurnBudget`. */
  readonly weight: number;
  /** When `refuseOverdue` first found the command in the queue, or null. */
  sinceMs: number | null;
}

/** The commands of one log entry, and the callbacks of their callers. */
export interface CommandGroup {
  readonly commands: Uint8Array[];
  readonly done: ProposalDone[];
}

/**
 * Commands of one shard, and the callers that wait for their results. A command first waits for the
 * next turn, and then for its log entry, which is identified by term and index. The term matters,
 * because an entry of another leader may take the same index, and must not answer these callers.
 */
export class Proposals {
  /** While true, commands stay in the queue. Whoever clears it must wake the replica. */
  isHeld = false;
  readonly #limits: ProposalLimits;
  #queue: Queued[] = [];
  #queuedBytes = 0;
  /** The callers that wait for log entries, by index. */
  readonly #waiting = new InFlight<Waiting>();
  /** Callbacks of traced commands that are not in the log yet. */
  readonly #logged = new Map<ProposalDone, ProposalLogged>();

  constructor(limits: ProposalLimits) {
    this.#limits = limits;
  }

  /** Number of commands that are not in the log yet. */
  get queuedCount(): number {
    return this.#queue.length;
  }

  /** Whether any command waits for a turn. */
  get hasDue(): boolean {
    return this.#queue.length > 0 && !this.isHeld;
  }

  /** Whether any light command waits for a turn. */
  get hasLight(): boolean {
    return !this.isHeld && this.#queue.some(({ weight }) => !isHeavy(weight));
  }

  /** Number of log entries that callers wait for. */
  get waitingCount(): number {
    return this.#waiting.size;
  }

  /**
   * Queues a command. Returns false if the queue is full; `done` is not called in that case.
   * `weight` is the number of bytes that applying the command reads and writes.
   */
  enqueue(
    command: Uint8Array,
    done: ProposalDone,
    logged: ProposalLogged | null = null,
    weight = command.length,
  ): boolean {
    const isFull =
      this.#queue.length >= this.#limits.queuedCommandsMax ||
      (this.#queue.length > 0 && this.#queuedBytes + command.length > this.#limits.queuedBytesMax);
    if (isFull) {
      return false;
    }
    this.#queue.push({ command, done, weight, sinceMs: null });
    this.#queuedBytes += command.length;
    if (logged !== null) {
      this.#logged.set(done, logged);
    }
    return true;
  }

  /**
   * Removes as many commands from the queue as the budget of the turn allows. Returns them in
   * groups. Each group becomes one log entry and is limited in number and size of commands.
   */
  takeGroups(budget: TurnBudget): CommandGroup[] {
    const { entryCommandsMax, entryBytesMax } = this.#limits;
    const groups: CommandGroup[] = [];
    const postponed: Queued[] = [];
    let group: CommandGroup = { commands: [], done: [] };
    let groupBytes = 0;
    for (const queued of this.#queue) {
      const { command, done, weight } = queued;
      if (!budget.takes(weight)) {
        postponed.push(queued);
        continue;
      }
      this.#queuedBytes -= command.length;
      const bytes = Math.max(weight, command.length);
      groupBytes += bytes;
      const isFull = group.commands.length >= entryCommandsMax || groupBytes > entryBytesMax;
      if (groups.length === 0 || isFull) {
        group = { commands: [], done: [] };
        groups.push(group);
        groupBytes = bytes;
      }
      group.commands.push(command);
      group.done.push(done);
    }
    this.#queue = postponed;
    return groups;
  }

  /**
   * Refuses the heavy commands that have waited in the queue for `patienceMs`. Otherwise a shard
   * would work for minutes on commands whose clients have given up. Call this periodically.
   *
   * The oldest command stays, so that its shard keeps its place among those that wait for a turn.
   */
  refuseOverdue(nowMs: number, patienceMs: number): void {
    if (this.#queue.length === 0) {
      return;
    }
    const { overdue = [], waiting = [] } = Object.groupBy(this.#queue, (queued, at) => {
      queued.sinceMs ??= nowMs;
      const isLate = nowMs - queued.sinceMs >= patienceMs;
      return at > 0 && isLate && isHeavy(queued.weight) ? "overdue" : "waiting";
    });
    this.#queue = waiting;
    this.#queuedBytes -= overdue.reduce((sum, { command }) => sum + command.length, 0);
    const callbacks = overdue.map(({ done }) => done);
    this.refuse("overloaded", callbacks);
  }

  /** Refuses the queued commands that have one of these callbacks. */
  withdraw(callbacks: WeakSet<ProposalDone>): void {
    const withdrawn = this.#queue.map(({ done }) => done).filter((done) => callbacks.has(done));
    this.#queue = this.#queue.filter(({ done }) => !callbacks.has(done));
    this.#queuedBytes = this.#queue.reduce((sum, { command }) => sum + command.length, 0);
    this.refuse("not_leader", withdrawn);
  }

  /**
   * Makes callers wait for the entry at (term, index). Callers that wait for an older term at the
   * same index keep waiting. Their entry is no longer in this log, but another member may still
   * have it, become leader and commit it. Their outcome is known only when an entry is applied at
   * this index.
   */
  wait(term: Term, index: LogIndex, done: readonly ProposalDone[]): void {
    this.#waiting.set(index, { term, done, older: this.#waiting.get(index) ?? null });
    if (this.#logged.size > 0) {
      this.#tellLogged(index, done);
    }
  }

  #tellLogged(index: LogIndex, done: readonly ProposalDone[]): void {
    for (const each of done) {
      const logged = this.#logged.get(each);
      this.#logged.delete(each);
      logged?.(index);
    }
  }

  /** Reports to the callers of a group why their commands were refused. */
  refuse(reason: "not_leader" | "overloaded", done: readonly ProposalDone[]): void {
    for (const each of done) {
      this.#logged.delete(each);
      each({ type: "refused", reason });
    }
  }

  /**
   * Called when an entry was applied. Its callers get their results. Callers of a different entry
   * at the same index get `dropped`.
   */
  applied(entry: Entry, results: readonly AppliedResult[]): void {
    let waiting = this.#waiting.take(entry.index) ?? null;
    for (; waiting !== null; waiting = waiting.older) {
      for (let at = 0; at < waiting.done.length; at += 1) {
        const result = results[at];
        const outcome: ProposalOutcome =
          waiting.term === entry.term && result !== undefined
            ? { type: "applied", result }
            : { type: "dropped" };
        waiting.done[at]?.(outcome);
      }
    }
  }

  /** Called when a snapshot has replaced the log up to `index`. Those callers get `unknown`. */
  skippedTo(index: LogIndex): void {
    for (const [at] of this.#waiting.entries()) {
      if (at <= index) {
        this.#giveUp(at);
      }
    }
  }

  /** Answers all callers: `refused` for queued commands, `unknown` for commands in the log. */
  stop(): void {
    const queued = this.#queue;
    this.#queue = [];
    this.#queuedBytes = 0;
    this.#logged.clear();
    for (const { done } of queued) {
      done({ type: "refused", reason: "stopped" });
    }
    for (const [at] of this.#waiting.entries()) {
      this.#giveUp(at);
    }
  }

  #giveUp(index: number): void {
    let waiting = this.#waiting.take(index) ?? null;
    for (; waiting !== null; waiting = waiting.older) {
      for (const done of waiting.done) {
        done({ type: "unknown" });
      }
    }
  }
}
