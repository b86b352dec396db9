import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import { isConfinedDamage } from "../../../cluster/multiraft/replica/confined-damage.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { Membership } from "../../../storage/directory/identity-file.ts";
import { RowCheck, type RowPass } from "../../../storage/state/row-check.ts";
import type { Config } from "../../base/config/config.ts";
import type { Log } from "../../base/runtime/log.ts";

interface RowScrubOptions {
  readonly config: Pick<Config, "scrubInterval" | "scrubBytesPerSecond" | "acceptWrongRows">;
  readonly home: {
    readonly identity: Pick<Membership, "wrongRows">;
    remember(changes: Partial<Membership>): Promise<void>;
  };
  readonly replicas: () => Iterable<Replica>;
  /** Called when a replica has a new digest, which must reach the disk. */
  readonly onAccepted: (shard: ShardId) => void;
  /** Called once for each replica whose rows do not match its digest. */
  readonly onWrong: (shard: ShardId) => void;
  readonly clock: () => number;
  readonly log: Log;
}

/** A replica whose rows do not match its digest. */
export interface WrongReplica {
  readonly shard: ShardId;
  /** The value of `--accept-wrong-rows` that accepts them. */
  readonly difference: string;
}

/** The scrub of one replica that is in progress. */
interface Running {
  readonly replica: Replica;
  readonly check: RowCheck;
  readonly pass: RowPass;
}

/** Extra bytes that each row counts toward the rate, because it costs processor time. */
const rowBytes = 1024;
/** The rows of one step. Requests wait while the event loop handles them. */
const stepRows = { min: 64, max: 1024 };
/** Pause after an error, such as a lack of file descriptors. */
const retryMs = 60_000;

/** Returns whether an operator has accepted rows with this difference. */
export function isAccepted(config: Pick<Config, "acceptWrongRows">, difference: string): boolean {
  return config.acceptWrongRows?.split(",").includes(difference) === true;
}

/**
 * Compares the rows of each replica with its digest: after the start, and then at the interval of
 * scrubbing. cluster/multiraft replaces a wrong replica, if another one is right.
 */
export class RowScrub {
  readonly #options: RowScrubOptions;
  /** The time of each state's next pass. A state without one is due, unless it is verified. */
  readonly #dueMs = new WeakMap<RowCheck, number>();
  readonly #reported = new WeakSet<RowCheck>();
  #running: Running | null = null;
  #isStepping = false;
  #hasReportedAll = false;
  /** The time from which the next verdict may be stored. */
  #rememberFromMs = 0;
  /** The bytes that the rate allows now. Negative after large rows. */
  #allowedBytes = 0;
  #lastTickMs: number | null = null;

  constructor(options: RowScrubOptions) {
    this.#options = options;
  }

  /** Returns the replicas on this node that are known to be wrong. */
  wrongReplicas(): readonly WrongReplica[] {
    return [...this.#options.replicas()].flatMap(({ shard, machine }) => {
      const difference = machine.rows?.mismatch ?? null;
      return difference === null ? [] : { shard, difference };
    });
  }

  /** Must be called with each tick. */
  tick(): void {
    const { config, clock, replicas } = this.#options;
    const nowMs = clock();
    const earned = ((nowMs - (this.#lastTickMs ?? nowMs)) * config.scrubBytesPerSecond) / 1000;
    this.#lastTickMs = nowMs;
    this.#allowedBytes = Math.min(this.#allowedBytes + earned, stepRows.max * rowBytes);
    let due: Omit<Running, "pass"> | null = null;
    for (const replica of replicas()) {
      const check = replica.machine.rows;
      if (check instanceof RowCheck) {
        this.#judge(replica, check);
        this.#remember(replica.shard, check);
        due ??= !replica.isDamaged && nowMs >= this.#dueMsOf(check) ? { replica, check } : null;
      }
    }
    if (!this.#isStepping && this.#allowedBytes >= stepRows.min * rowBytes) {
      this.#running ??= due && { ...due, pass: due.check.begin() };
      if (this.#running !== null) {
        void this.#step(this.#running);
      }
    }
  }

  /** Keeps the verdict in the data directory, for the next start. */
  #remember(shard: ShardId, { mismatch, isVerified }: RowCheck): void {
    const { home, log, clock } = this.#options;
    const isNews = (home.identity.wrongRows?.[shard] ?? null) !== mismatch;
    if (!isNews || (mismatch === null && !isVerified) || clock() < this.#rememberFromMs) {
      return;
    }
    const { [shard]: _, ...others } = home.identity.wrongRows ?? {};
    const all = mismatch === null ? others : { ...others, [shard]: mismatch };
    this.#rememberFromMs = Infinity;
    home.remember({ wrongRows: Object.keys(all).length === 0 ? undefined : all }).then(
      () => (this.#rememberFromMs = 0),
      (error: unknown) => {
        this.#rememberFromMs = clock() + retryMs;
        log.error({ shard, error }, "the verdict on the rows of a replica could not be stored");
      },
    );
  }

  #dueMsOf(check: RowCheck): number {
    if (!this.#dueMs.has(check) && check.isVerified) {
      this.#postpone(check, this.#options.config.scrubInterval);
    }
    return this.#dueMs.get(check) ?? -Infinity;
  }

  #postpone(check: RowCheck, pauseMs: number): void {
    this.#dueMs.set(check, this.#options.clock() + pauseMs);
  }

  async #step({ replica, check, pass }: Running): Promise<void> {
    const { config, log } = this.#options;
    const isObsolete = (): boolean => replica.isStopped || replica.machine.rows !== check;
    let pauseMs: number | null = config.scrubInterval;
    this.#isStepping = true;
    try {
      if (!isObsolete()) {
        const { rows, bytes, isLast } = await pass.step(Math.floor(this.#allowedBytes / rowBytes));
        this.#allowedBytes -= bytes + rows * rowBytes;
        pauseMs = isLast ? pauseMs : null;
      }
    } catch (error) {
      pauseMs = Math.min(retryMs, config.scrubInterval);
      if (!isObsolete() && !isConfinedDamage(error)) {
        log.warn({ shard: replica.shard, error }, "the rows of a replica could not be checked");
      }
    }
    this.#isStepping = false;
    if (pauseMs !== null) {
      pass.cancel();
      this.#running = null;
      this.#postpone(check, pauseMs);
      this.#reportWhenAllAreCompared();
    }
  }

  #reportWhenAllAreCompared(): void {
    const { replicas, log } = this.#options;
    const isOpen = ({ machine: { rows } }: Replica): boolean =>
      rows?.isVerified === false && rows.mismatch === null;
    if (!this.#hasReportedAll && ![...replicas()].some(isOpen)) {
      this.#hasReportedAll = true;
      log.info({}, "compared the rows of all replicas with their digests");
    }
  }

  #judge({ shard }: Replica, check: RowCheck): void {
    const { config, log, onAccepted, onWrong } = this.#options;
    const difference = check.mismatch;
    if (difference === null || this.#reported.has(check)) {
      return;
    }
    if (isAccepted(config, difference)) {
      check.accept();
      onAccepted(shard);
      log.warn({ shard, difference }, "accepted the rows of a replica as they are");
      return;
    }
    this.#reported.add(check);
    onWrong(shard);
    log.error(
      { shard, difference },
      "the rows of a replica do not match its digest, so it may have deleted keys or old values: see docs/damaged-disks.md#wrong-rows",
    );
  }
}
