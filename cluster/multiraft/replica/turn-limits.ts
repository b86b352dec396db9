import type { Raft } from "../../raft/raft.ts";
import { type Entry, LogIndex, metaShard, type ShardId, type Term } from "../../types.ts";
import type { EntriesAhead } from "../interfaces/state-machine.ts";

/** Maximum weight of a light command. A turn takes all light commands, however many there are. */
export const lightBytesMax = 16 * 1024;

/** Returns whether a command of this weight has to wait until a turn has budget for it. */
export function isHeavy(weight: number): boolean {
  return weight > lightBytesMax;
}

/**
 * The budget for heavy commands in one turn, which all replicas of a node share. A turn takes heavy
 * commands until their total weight reaches the budget. The others wait for a later turn.
 */
export class TurnBudget {
  #bytesLeft: number;

  constructor(bytes: number) {
    this.#bytesLeft = bytes;
  }

  /** The remaining budget. Negative if the last heavy command has exceeded it. */
  get bytesLeft(): number {
    return this.#bytesLeft;
  }

  /** Returns whether this turn takes a command. A heavy one is charged to the budget. */
  takes(weight: number): boolean {
    if (!isHeavy(weight)) {
      return true;
    }
    const fits = this.#bytesLeft > 0;
    this.#bytesLeft -= fits ? weight : 0;
    return fits;
  }
}

/** The parts of a replica that `HeavyCommands` uses. */
interface Proposer {
  readonly shard: ShardId;
  readonly raft: {
    readonly isLeader: boolean;
    readonly term: Term;
    readonly lastIndex: LogIndex;
    readonly commitIndex: LogIndex;
  };
  readonly proposals: { readonly hasLight: boolean };
  readonly isStopped: boolean;
}

/** The commands that a replica has proposed in one turn. */
interface Proposed {
  readonly replica: Proposer;
  /** Term and index of the last entry with these commands. */
  readonly term: Term;
  readonly index: LogIndex;
  /** Total weight of the heavy ones. */
  readonly bytes: number;
  /** Start of the turn. */
  readonly atMs: number;
}

/** Heavy commands that take this much longer than light ones delay the light ones noticeably. */
const delayMinMs = 20;
/** Ratio of the pause to a delay of `delayMinMs`. The ratio grows in proportion to the delay. */
const pauseRatio = 4;
const pauseMaxMs = 1500;
/** Time after a light command in which further ones are expected. */
const lightExpectedMs = 250;
/** Part of a turn's budget that heavy commands must fill to count as the cause of a delay. */
const delayingShare = 0.25;

/**
 * Decides how many heavy commands a node proposes in each turn, so that light commands wait for a
 * few megabytes at most, and only rarely:
 *
 * - A node proposes no more heavy commands while those of two turns are not committed. Otherwise
 *   they would queue up on the connections to the followers and on their disks. While light
 *   commands arrive, too, the limit is one turn.
 * - If light commands wait after a turn with heavy commands, the next turn takes no heavy ones.
 * - If committing heavy commands took much longer than usual and light ones arrived meanwhile, the
 *   next heavy ones wait for at least four times the difference.
 */
export class HeavyCommands {
  readonly #turnBytesMax: number;
  readonly #clock: () => number;
  #uncommitted: Proposed[] = [];
  #isInLastTurn = false;
  #turnStartMs = 0;
  /** When light commands were last proposed. */
  #lightAtMs = -Infinity;
  /** Usual time from the start of a turn to the commit. It rises slowly, and falls at once. */
  #usualMs: number | null = null;
  #pauseEndMs = -Infinity;

  /** @param turnBytesMax maximum total weight of the heavy commands of one turn */
  constructor(turnBytesMax: number, clock: () => number) {
    this.#turnBytesMax = turnBytesMax;
    this.#clock = clock;
  }

  /**
   * Returns the milliseconds until the next heavy commands may be proposed. Returns null if earlier
   * ones must be committed first.
   */
  waitMs(): number | null {
    const nowMs = this.#clock();
    this.#removeCommitted(nowMs);
    const pauseMs = this.#pauseEndMs - nowMs;
    return pauseMs > 0 ? pauseMs : this.#budget > 0 ? 0 : null;
  }

  /** Starts a turn that proposes commands of these replicas. Returns its budget for heavy ones. */
  nextTurn(replicas: readonly Proposer[]): TurnBudget {
    this.#turnStartMs = this.#clock();
    // The meta shard only does housekeeping, for which bulk work need not pause.
    const hasLight = replicas.some((each) => each.shard !== metaShard && each.proposals.hasLight);
    if (hasLight) {
      this.#lightAtMs = this.#turnStartMs;
    }
    const mayPropose = this.waitMs() === 0 && !(this.#isInLastTurn && hasLight);
    this.#isInLastTurn = false;
    return new TurnBudget(mayPropose ? Math.min(this.#turnBytesMax, this.#budget) : 0);
  }

  /** Records that a replica has proposed commands. `bytes` is the weight of the heavy ones. */
  proposed(replica: Proposer, bytes: number): void {
    this.#isInLastTurn ||= bytes > 0;
    // Light commands only serve to measure the usual time, so one of them at a time is enough.
    if (bytes > 0 || this.#uncommitted.length === 0) {
      const { term, lastIndex: index } = replica.raft;
      this.#uncommitted.push({ replica, term, index, bytes, atMs: this.#turnStartMs });
    }
  }

  get #expectsLight(): boolean {
    return this.#turnStartMs - this.#lightAtMs < lightExpectedMs;
  }

  get #uncommittedBytes(): number {
    return this.#uncommitted.reduce((sum, { bytes }) => sum + bytes, 0);
  }

  get #budget(): number {
    return (this.#expectsLight ? 1 : 2) * this.#turnBytesMax - this.#uncommittedBytes;
  }

  /** Forgets the commands that are committed or lost, and evaluates how long they took. */
  #removeCommitted(nowMs: number): void {
    const oldest = this.#uncommitted.find((each) => !isUncommitted(each));
    if (oldest === undefined) {
      return;
    }
    const wasDelaying = this.#uncommittedBytes >= delayingShare * this.#turnBytesMax;
    this.#uncommitted = this.#uncommitted.filter(isUncommitted);
    const tookMs = nowMs - oldest.atMs;
    const delayMs = tookMs - (this.#usualMs ?? 0);
    if (!wasDelaying) {
      this.#usualMs = Math.min(tookMs, (this.#usualMs ?? tookMs) + 1);
    } else if (this.#lightAtMs >= oldest.atMs && delayMs > delayMinMs) {
      const ratio = (pauseRatio * delayMs) / delayMinMs;
      this.#pauseEndMs = nowMs + Math.min(ratio * delayMs, pauseMaxMs);
    }
  }
}

function isUncommitted({ replica: { raft, isStopped }, term, index }: Proposed): boolean {
  return !isStopped && raft.isLeader && raft.term === term && raft.commitIndex < index;
}

/** Maximum number of entries that a replica applies in one turn. */
const entriesMaxEver = 1024;
/** A turn applies at most twice as many entries as the previous turn, plus this number. */
const entriesFree = 16;
/** Target size of the state that the entries of one turn write. */
const turnBytes = 1024 * 1024;

/**
 * Limits how many committed entries a replica applies in one turn. So a replica that catches up
 * neither blocks the event loop nor fills the memory. A small entry can change megabytes of state,
 * and its cost is known only after it was applied. The limit therefore follows from the cost of the
 * previous entries, and at most about doubles from turn to turn.
 */
export class ApplyPace {
  #entriesMax = entriesFree;

  /**
   * Returns the maximum number of entries for the next turn. Returns 0 while the size of the state
   * that is not on disk yet, `unstagedBytes`, has reached `unstagedBytesMax`.
   */
  entriesMax(unstagedBytes: number, unstagedBytesMax: number): number {
    return unstagedBytes >= unstagedBytesMax ? 0 : this.#entriesMax;
  }

  /** Adjusts the limit after a turn has applied `entries`, which wrote `bytes` of state. */
  applied(entries: number, bytes: number): void {
    if (entries > 0) {
      const affordable = Math.floor((entries * turnBytes) / Math.max(1, bytes));
      const next = Math.min(affordable, 2 * entries + entriesFree, entriesMaxEver);
      this.#entriesMax = Math.max(1, next);
    }
  }
}

/** Limits of the entries whose rows are read together. */
const aheadEntriesMax = 256;
const aheadBytesMax = 256 * 1024;

/**
 * Makes a replica on a cold disk apply only entries whose rows were read in the background. Reading
 * begins when an entry is in the log, so it usually overlaps with the commit.
 */
export class ApplyAhead {
  readonly #raft: Pick<Raft, "appliedIndex" | "entriesBetween">;
  readonly #ahead: EntriesAhead | undefined;
  /** Index up to which the rows were read. */
  #readIndex = 0;
  #isReading = false;

  constructor(raft: Pick<Raft, "appliedIndex" | "entriesBetween">, ahead?: EntriesAhead) {
    this.#raft = raft;
    this.#ahead = ahead;
  }

  /** Whether no entry may be applied until the rows have arrived. */
  get isWaiting(): boolean {
    return this.#isReading && this.#readIndex <= this.#raft.appliedIndex;
  }

  /** Returns how many entries may be applied now. Calls `wake` when there are more. */
  entriesMax(wake: () => void): number {
    if (!this.#isReading && this.#ahead?.isCold !== true) {
      return Infinity;
    }
    const { appliedIndex } = this.#raft;
    this.#readIndex = Math.max(this.#readIndex, appliedIndex);
    const entries = this.#isReading ? [] : this.#next(appliedIndex + aheadEntriesMax);
    const last = entries.at(-1)?.index;
    if (last !== undefined) {
      const reading = this.#ahead?.ofEntries(entries) ?? null;
      this.#isReading = reading !== null;
      this.#readIndex = reading === null ? last : this.#readIndex;
      void reading?.then(() => {
        this.#isReading = false;
        this.#readIndex = last;
        wake();
      });
    }
    return this.#readIndex - appliedIndex;
  }

  #next(lastIndex: number): readonly Entry[] {
    let bytes = 0;
    return this.#raft
      .entriesBetween(LogIndex(this.#readIndex + 1), LogIndex(lastIndex))
      .filter(({ payload }, at) => (bytes += payload.length) <= aheadBytesMax || at === 0);
  }
}
