import type { ShardId } from "../../../cluster/types.ts";
import type { WatchRequest, WatchStream } from "../../base/api/service.ts";
import type { Timer, Timers } from "../../base/runtime/timers.ts";
import type { WatchReader } from "./reader.ts";
import type { WatchHub } from "./hub.ts";
import { isWakeupPoll, LockWakeups } from "./lock-wakeups.ts";
import { WatchPolls } from "./polls.ts";
import { isStreamChange, StreamRelay } from "./relay.ts";
import { WatchReserve } from "./reserve.ts";
import { MergedStream, type WatchCounts } from "./merged-stream.ts";

interface WatchServiceOptions {
  readonly access: WatchReader;
  readonly hub: WatchHub;
  readonly timers: Timers;
  /** Interval at which idle watchers receive their current position. */
  readonly progressMs: number;
  /** Time for which a watch tries to get the changes of a shard before it fails. */
  readonly stallMs: number;
  /** Maximum number of waiting polls from other nodes, separately for changes and for locks. */
  readonly pollsMax: number;
  readonly reserveBytes: number;
}

/** Interval at which watches and polls check that their replicas still get changes. */
const healthCheckMs = 1000;

/**
 * Manages the watches of this node's clients. Also answers the polls that other nodes send for the
 * watches of their own clients.
 */
export class WatchService {
  readonly #options: WatchServiceOptions;
  readonly #polls: WatchPolls;
  readonly #reserve: WatchReserve;
  /** Wakes the requests that wait for a lock. */
  readonly wakeups: LockWakeups;
  readonly relay: StreamRelay;
  readonly #counts: WatchCounts = { events: 0, resets: 0 };
  readonly #streams = new Set<MergedStream>();
  #progressTimer: Timer | null = null;
  #lookTimer: Timer | null = null;
  #isStopped = false;

  constructor(options: WatchServiceOptions) {
    this.#options = options;
    const { access, hub, timers, pollsMax } = options;
    this.#polls = new WatchPolls({ access, hub, timers, waitingMax: pollsMax });
    this.#reserve = new WatchReserve(options.reserveBytes);
    this.wakeups = new LockWakeups({ access, hub, timers, pollsMax });
    this.relay = new StreamRelay(access);
  }

  get streamCount(): number {
    return this.#streams.size;
  }

  /** Counts of all watches since the start of the node. */
  get counts(): Readonly<WatchCounts> {
    return this.#counts;
  }

  /** Number of waiting polls from other nodes. */
  get pollCount(): number {
    return this.#polls.waitingCount + this.wakeups.pollCount;
  }

  /** Starts a watch. It holds memory until it is aborted, its reader leaves, or the node stops. */
  watch(request: WatchRequest): WatchStream {
    const { access, hub } = this.#options;
    let leave = (): void => {};
    const stream = new MergedStream({
      request,
      access,
      hub,
      reserve: this.#reserve,
      counts: this.#counts,
      onEnd: () => {
        leave();
        this.#streams.delete(stream);
      },
    });
    if (this.#isStopped || request.signal.aborted) {
      stream.end();
    } else {
      leave = hub.add(request.filter, stream);
      this.#streams.add(stream);
      this.#planProgress();
      this.#planLook();
    }
    return stream;
  }

  /** Answers another node's poll; see `WatchPolls`, `LockWakeups` and `StreamRelay`. */
  answer(
    shard: ShardId,
    poll: Uint8Array,
    hasRoom: (bytes: number) => boolean,
  ): Promise<Uint8Array | null> {
    if (isWakeupPoll(poll)) {
      return this.wakeups.answer(shard, poll);
    }
    if (isStreamChange(poll)) {
      return Promise.try(() => this.relay.answer(poll));
    }
    this.#planLook();
    return this.#polls.answer(shard, poll, hasRoom);
  }

  /** Handles a new cluster map, in which replicas and keys may have moved. */
  refresh(): void {
    this.wakeups.refresh();
    for (const stream of this.#streams) {
      stream.refresh();
    }
  }

  /** Lets all watches send the whole state again, because their positions may be void. */
  reset(): void {
    this.#streams.forEach((stream) => stream.reset());
  }

  /** Ends all watches and answers all waiting polls. */
  stop(): void {
    this.#isStopped = true;
    this.#progressTimer?.cancel();
    this.#progressTimer = null;
    this.#lookTimer?.cancel();
    for (const stream of [...this.#streams]) {
      stream.end();
    }
    this.#reserve.wakeAll();
    this.#polls.stop();
    this.wakeups.stop();
  }

  #planLook(): void {
    const { access, timers, stallMs } = this.#options;
    if (this.#isStopped) {
      return;
    }
    this.#lookTimer ??= timers.after(healthCheckMs, () => {
      this.#lookTimer = null;
      const known = new Map<ShardId, boolean>();
      const isCurrent = (shard: ShardId): boolean => {
        if (!known.has(shard)) {
          known.set(shard, access.isCurrent(shard));
        }
        return known.get(shard) === true;
      };
      this.#polls.checkHealth(isCurrent);
      this.#reserve.wakeAll();
      // Count checks instead of measuring time, so that a pause of this process fails no watch.
      this.#streams.forEach((stream) => stream.checkHealth(isCurrent, stallMs / healthCheckMs));
      if (this.#streams.size + this.#polls.waitingCount > 0) {
        this.#planLook();
      }
    });
  }

  #planProgress(): void {
    const { timers, progressMs } = this.#options;
    this.#progressTimer ??= timers.after(progressMs, () => {
      this.#progressTimer = null;
      for (const stream of this.#streams) {
        stream.refresh();
        stream.progressDue();
      }
      if (this.#streams.size > 0) {
        this.#planProgress();
      }
    });
  }
}
