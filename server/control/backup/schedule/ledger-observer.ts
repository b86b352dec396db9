import type { NodeEnv } from "../../../routing/node-core.ts";
import type { BackupLedger } from "../../../../storage/commands/backup-ledger.ts";

/** The dependencies of `LedgerObserver`. */
export interface LedgerObserverOptions extends Pick<NodeEnv, "clock" | "wallClock"> {
  readonly ledger: () => BackupLedger;
  /**
   * Returns whether this node keeps up with a leader of the meta shard. One that is still catching
   * up, as on a new disk, would take old events for new ones.
   */
  readonly hasLeader: () => boolean;
}

/** An event in the ledger. Its node and its time identify it. */
interface LedgerEvent {
  readonly node: string;
  readonly atMs: number;
}

/** After this time in contact with the leader, a change of the ledger counts as recent. */
const caughtUpMs = 1000;
/** A longer gap between two ticks means that the process was paused. */
const pausedMs = 5000;

/**
 * Measures the age of the events in the ledger. A node that sees an event happen uses its monotonic
 * clock, so the clocks of the nodes need not agree. Only for an event that it has missed, for
 * example before its start, it compares the time of day.
 */
export class LedgerObserver {
  readonly #options: LedgerObserverOptions;
  #ledger: BackupLedger | null = null;
  /** The monotonic time of each event. */
  #times = new Map<string, number>();
  #tickMs = -Infinity;
  #contactMs = 0;
  #stepMs = 0;

  constructor(options: LedgerObserverOptions) {
    this.#options = options;
  }

  /** Time for which this node has followed the meta shard without interruption. */
  get inContactMs(): number {
    return this.#tickMs - this.#contactMs;
  }

  /** Time for which this node has followed the meta shard, and the ledger has kept its step. */
  get unchangedMs(): number {
    return Math.min(this.inContactMs, this.#tickMs - this.#stepMs);
  }

  /** Must be called with each tick. Returns the current ledger. */
  tick(): BackupLedger {
    const nowMs = this.#options.clock();
    if (!this.#options.hasLeader() || nowMs - this.#tickMs > pausedMs) {
      this.#contactMs = nowMs;
    }
    this.#tickMs = nowMs;
    const ledger = this.#options.ledger();
    if (ledger !== this.#ledger) {
      this.#stepMs = ledger.step === this.#ledger?.step ? this.#stepMs : nowMs;
      this.#ledger = ledger;
      const events = [ledger.running, ledger.scheduled, ledger.failure].filter((at) => at !== null);
      this.#times = new Map(events.map((event) => [idOf(event), nowMs - this.ageMs(event)]));
    }
    return ledger;
  }

  /** Returns the age of an attempt, a scheduled backup or a failure in the current ledger. */
  ageMs(event: LedgerEvent): number {
    const timeMs = this.#times.get(idOf(event));
    if (timeMs !== undefined) {
      return this.#options.clock() - timeMs;
    }
    return this.inContactMs >= caughtUpMs ? 0 : this.ageByTimeOfDay(event);
  }

  /** A time far in the future counts as old. Otherwise one wrong clock could stop all backups. */
  ageByTimeOfDay({ atMs }: LedgerEvent): number {
    return Math.abs(this.#options.wallClock() - atMs);
  }
}

function idOf({ node, atMs }: LedgerEvent): string {
  return `${node}/${atMs}`;
}
