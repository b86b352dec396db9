import type { Halt } from "../../cluster/halt.ts";
import type { Configuration, NodeId, ShardId } from "../../cluster/types.ts";
import type { Timer, Timers } from "../base/runtime/timers.ts";

interface MajoritiesOptions {
  readonly nodeId: NodeId;
  /** Returns the members of a shard's group if this node has a working replica, otherwise null. */
  readonly groupOf: (shard: ShardId) => Pick<Configuration, "voters" | "votersOutgoing"> | null;
  readonly isReachable: (peer: NodeId) => boolean;
  readonly haltOf: (shard: ShardId) => Halt | null;
  /** Returns whether too many of these voters have full disks for a majority to store data. */
  readonly isDiskLow: (voters: readonly NodeId[]) => boolean;
  readonly isDiskHanging: (node: NodeId) => boolean;
  readonly clock: () => number;
  readonly timers: Timers;
}

/** Time without contact after which a node counts as missing. Short pauses stay below it. */
const absentMs = 500;
/** Additional time for the first contact with a node, which may still be starting. */
const firstContactMs = 5000;
/** Pause of this process after which other nodes may have closed their connections to it. */
const longPauseMs = 5000;
/** Time after such a pause in which no further node counts as missing. */
const reconnectMs = 5000;
/** Interval at which the waits of requests are checked. A wait can last that much too long. */
const checkIntervalMs = 25;
/**
 * Minimum time to wait for an answer from a shard that has lost its majority. A node that answers
 * within this time says that nothing was done. After it, the outcome is unknown.
 */
const answerMs = 250;

const none: readonly NodeId[] = [];

/** A request that waits for an answer. */
interface Wait {
  readonly shard: ShardId;
  readonly startedMs: number;
  readonly endMs: number;
  /** Null when the wait is over. */
  giveUp: (() => void) | null;
}

/**
 * Knows which shards have lost the majority of their voters, or have halted, as far as this node
 * can see. Requests to such a shard fail at once instead of waiting for an answer that cannot come.
 */
export class Majorities {
  /** Returns the voters of a leaderless shard that lack their data. Set by node/membership. */
  emptyVoters: (shard: ShardId) => readonly NodeId[] = () => none;
  /** Returns whether a node waits with an old copy of its directory. Set by node/membership. */
  isOldCopy: (id: NodeId) => boolean = () => false;
  readonly #options: MajoritiesOptions;
  #voters: ReadonlyMap<ShardId, readonly NodeId[]> = new Map();
  /** The time of the last contact with each other node that votes in a shard. */
  readonly #contactMs = new Map<NodeId, number>();
  #missing: ReadonlySet<NodeId> = new Set();
  #hanging: readonly NodeId[] = none;
  #lastTickMs: number | null = null;
  #reconnectsUntilMs = 0;
  /** Includes waits that have ended since the last check. */
  #waits: Wait[] = [];

  constructor(options: MajoritiesOptions) {
    this.#options = options;
  }

  /** Sets the voters of all shards, from the cluster map. */
  follow(voters: ReadonlyMap<ShardId, readonly NodeId[]>): void {
    this.#voters = voters;
    const { nodeId, clock } = this.#options;
    const nodes = new Set([...voters.values()].flat());
    nodes.delete(nodeId);
    for (const node of this.#contactMs.keys()) {
      if (!nodes.has(node)) {
        this.#contactMs.delete(node);
      }
    }
    for (const node of nodes) {
      if (!this.#contactMs.has(node)) {
        this.#contactMs.set(node, clock() + firstContactMs);
      }
    }
  }

  /** Updates which nodes are missing, and whose disks hang. Call at every tick. */
  tick(): void {
    const { nodeId, isReachable, isDiskHanging, clock } = this.#options;
    const nowMs = clock();
    if (this.#lastTickMs !== null && nowMs - this.#lastTickMs >= longPauseMs) {
      this.#reconnectsUntilMs = nowMs + reconnectMs;
    }
    this.#lastTickMs = nowMs;
    const isReconnecting = nowMs < this.#reconnectsUntilMs;
    const missing = new Set<NodeId>();
    for (const [node, contactMs] of this.#contactMs) {
      if (isReachable(node)) {
        this.#contactMs.set(node, nowMs);
      } else if (this.#missing.has(node) || (nowMs - contactMs >= absentMs && !isReconnecting)) {
        missing.add(node);
      }
    }
    this.#missing = missing;
    this.#hanging = [nodeId, ...this.#contactMs.keys()].filter((node) => isDiskHanging(node));
  }

  /**
   * Returns the missing voters of a shard that has lost its majority, in alphabetical order.
   * Returns an empty list if a majority can be reached. A voter without its data is missing, too.
   */
  missing(shard: ShardId): readonly NodeId[] {
    const empty = this.emptyVoters(shard);
    if (this.#missing.size === 0 && empty.length === 0) {
      return none;
    }
    // The map may name planned voters that cannot vote yet, so prefer the actual group.
    const group = this.#options.groupOf(shard);
    return group === null
      ? this.#missingOf(this.votersOf(shard), empty)
      : [group.voters, group.votersOutgoing]
          .map((voters) => this.#missingOf(voters, empty))
          .reduce((found, next) => (found.length > 0 ? found : next));
  }

  /** Returns the voters of a shard according to the cluster map. */
  votersOf(shard: ShardId): readonly NodeId[] {
    return this.#voters.get(shard) ?? none;
  }

  /** Returns the voters of a shard that wait with old copies of their data directories. */
  oldCopies(shard: ShardId): readonly NodeId[] {
    return this.votersOf(shard).filter(this.isOldCopy).sort();
  }

  /** Whether so many voters run without their data that the return of others cannot help. */
  isGone(shard: ShardId): boolean {
    const { length } = this.emptyVoters(shard);
    return length > 0 && length * 2 >= this.votersOf(shard).length;
  }

  /** Returns the missing voters if the others are too few for a majority, or else none. */
  #missingOf(voters: readonly NodeId[], empty: readonly NodeId[]): readonly NodeId[] {
    const { nodeId, isReachable } = this.#options;
    // A node may have returned since the last tick.
    const absent = voters.filter(
      (voter) => empty.includes(voter) || (voter !== nodeId && !isReachable(voter)),
    );
    const missing = absent.filter((voter) => empty.includes(voter) || this.#missing.has(voter));
    return voters.length > 0 && missing.length * 2 >= voters.length ? absent.sort() : none;
  }

  /** Whether the disks of the shard's voters are so full that no majority could store more data. */
  isDiskLow(shard: ShardId): boolean {
    return this.#options.isDiskLow(this.votersOf(shard));
  }

  /**
   * Returns the voters whose hanging disks leave a shard no majority that can store a write, in
   * alphabetical order. Returns an empty list if there is one, or if the majority itself is lost.
   */
  hangingDisks(shard: ShardId): readonly NodeId[] {
    if (this.#hanging.length === 0 || this.lacksMajority(shard)) {
      return none;
    }
    const voters = this.#options.groupOf(shard)?.voters ?? this.votersOf(shard);
    const hanging = voters.filter((voter) => this.#hanging.includes(voter));
    const missing = voters.filter((voter) => this.#missing.has(voter));
    return 2 * (hanging.length + missing.length) >= voters.length ? hanging.sort() : none;
  }

  /** Whether a majority can be reached now. Without one, the shard soon counts as lost. */
  isInContact(shard: ShardId): boolean {
    const { nodeId, isReachable } = this.#options;
    const voters = this.votersOf(shard);
    const absent = voters.filter((voter) => voter !== nodeId && !isReachable(voter));
    return voters.length === 0 || absent.length * 2 < voters.length;
  }

  haltOf(shard: ShardId): Halt | null {
    return this.#options.haltOf(shard);
  }

  lacksMajority(shard: ShardId): boolean {
    return this.missing(shard).length > 0;
  }

  /** Whether the shard cannot serve requests, because it lacks its majority or has halted. */
  isLost(shard: ShardId): boolean {
    return this.lacksMajority(shard) || this.haltOf(shard) !== null;
  }

  /**
   * Calls `giveUp` after `timeoutMs`, or earlier if the shard has lost its majority. All waits
   * share one timer, because a timer for each request would take as long as encoding its command.
   */
  readonly limit = (shard: ShardId, timeoutMs: number, giveUp: () => void): Timer => {
    const startedMs = this.#options.clock();
    const wait: Wait = { shard, startedMs, endMs: startedMs + timeoutMs, giveUp };
    this.#waits.push(wait);
    if (this.#waits.length === 1) {
      this.#planLook();
    }
    return { cancel: () => (wait.giveUp = null) };
  };

  #planLook(): void {
    this.#options.timers.after(checkIntervalMs, () => {
      const nowMs = this.#options.clock();
      const waits = this.#waits.filter(({ giveUp }) => giveUp !== null);
      const isOver = ({ shard, startedMs, endMs }: Wait): boolean =>
        endMs <= nowMs || (nowMs - startedMs >= answerMs && this.lacksMajority(shard));
      const { over = [], open = [] } = Object.groupBy(waits, (wait) =>
        isOver(wait) ? "over" : "open",
      );
      this.#waits = open;
      if (open.length > 0) {
        this.#planLook();
      }
      over.forEach(({ giveUp }) => giveUp?.());
    });
  }
}
