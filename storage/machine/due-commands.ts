import { unlessDamaged } from "../../cluster/multiraft/replica/confined-damage.ts";
import type { DueScope } from "../../cluster/multiraft/interfaces/state-machine.ts";
import { encodeOwnCommand } from "../commands/command-codec.ts";
import type { Command } from "../commands/commands.ts";
import type { CheckpointRequest } from "./deadlines/checkpoints.ts";
import type { DeadlineCosts, DeadlineId, Readings } from "./deadlines/deadlines.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import type { ShardTables } from "./shard-tables.ts";
import { expirationBytesOf } from "./stored-bytes.ts";

/** A command that does nothing. Its envelope or its log entry has the effect. */
const idle: Command = { type: "ttl_checkpoint", remaining: [] };

/** Minimum time between two log entries that only record the time. */
const idleMsMin = 1000;

/** Time between two searches of a closed shard for hidden keys. */
const rewindMs = 2000;

/** Gets an exception about one record, which is tried again later. */
type OnException = (thrown: unknown) => void;

const rethrow: OnException = (thrown) => {
  throw thrown;
};

/** Finds the commands that the leader of a data shard proposes by itself. */
export class DueCommands {
  readonly #tables: ShardTables;
  readonly #options: KvStateMachineOptions;
  #levelOfferedMs = -Infinity;
  #timeOfferedMs = -Infinity;
  #rewoundMs = -Infinity;

  constructor(tables: ShardTables, options: KvStateMachineOptions) {
    this.#tables = tables;
    this.#options = options;
  }

  /**
   * Returns the encoded commands that are due now. Expirations fill what is left of `limit`. While
   * the time stands still, only a standby has any: its kept answers expire, and its delays run.
   */
  take(limit: number, scope: DueScope, onException = rethrow): readonly Uint8Array[] {
    const { clock, deadlines, index, idempotency, arcSteps, feed } = this.#tables;
    const { isStopped } = clock;
    if (this.#tables.restore.isSwitchedOver && this.#options.isStandby?.() !== true) {
      return this.#removeHidden(limit, scope, onException);
    }
    if (isStopped && this.#options.isStandby?.() !== true) {
      return [];
    }
    const now = deadlines.readings();
    const costs = this.#costs(onException);
    const trim = !isStopped && feed.needsEntry(this.#options.stamp) ? idle : null;
    const commands = [
      ...this.#raise(),
      ...this.#encoded(idempotency.due(), isStopped ? null : arcSteps.due(), trim),
      ...this.#keepTime({ scope, costs, now, converts: this.#hasTime, isStopped }),
    ];
    if (isStopped) {
      return commands;
    }
    index.readAhead(now, onException);
    if (scope === "all") {
      return [...commands, ...deadlines.due(limit - commands.length, costs, scope, now)];
    }
    const expirations = deadlines.due(limit - commands.length - 1, costs, scope, now);
    return [...commands, ...expirations, ...this.#encoded(this.#horizon(now))];
  }

  /** Returns the command that records the time before the node stops, if that is of use. */
  last(): Uint8Array | null {
    return this.#hasTime && this.#hasDeadlines ? (this.#encoded(idle)[0] ?? null) : null;
  }

  /** A closed shard still removes the keys that it has hidden, or its successor would show them. */
  #removeHidden(limit: number, scope: DueScope, onException: OnException): readonly Uint8Array[] {
    const { deadlines, horizon, index } = this.#tables;
    const now = { ...deadlines.readings(), life: horizon.lifeMs };
    // The time stands still, so a lost command would never be proposed again.
    if (!deadlines.hasBacklogOfKeys && now.own - this.#rewoundMs >= rewindMs) {
      this.#rewoundMs = now.own;
      index.rewind();
    }
    index.readAhead(now, onException);
    const { bytesOf } = this.#costs(onException);
    const isHidden = ({ kind }: DeadlineId): boolean => kind === "key" && this.#hasTime;
    return deadlines.due(
      limit,
      { bytesOf: (of) => (isHidden(of) ? bytesOf(of) : null) },
      scope,
      now,
    );
  }

  get #hasTime(): boolean {
    return !this.#tables.features.predates("stamped_time");
  }

  get #hasDeadlines(): boolean {
    return this.#tables.deadlines.size + this.#tables.index.size > 0;
  }

  #encoded(...commands: readonly (Command | null)[]): readonly Uint8Array[] {
    const { level } = this.#tables.features;
    return commands.flatMap((command) => (command ? encodeOwnCommand(command, level) : []));
  }

  #costs(onException: OnException): DeadlineCosts {
    const { store, arcs } = this.#tables;
    return {
      bytesOf: (of) => {
        try {
          return unlessDamaged(() => expirationBytesOf(of, store));
        } catch (thrown) {
          onException(thrown);
          return null;
        }
      },
      isMoving: arcs.transfer === null ? undefined : (name) => !arcs.mayChange(name),
    };
  }

  /**
   * Returns the command that writes the time to the state, so that a restart loses little of it. A
   * new leader does that more often, because its node may crash again soon.
   */
  #keepTime(request: CheckpointRequest): readonly Uint8Array[] {
    const { clock, deadlines, checkpoints, clockOffers, features } = this.#tables;
    const { now } = request;
    const ledMs = deadlines.lead(now.own);
    if (!this.#hasDeadlines) {
      checkpoints.hasBacklog = false;
      return [];
    }
    if (!this.#hasTime) {
      return features.predates("expiry_clock") ? [] : clockOffers.take(request);
    }
    const remaining = checkpoints.take(request);
    const lagMs = Math.min(now.delay - clock.stored.delayMs, now.own - this.#timeOfferedMs);
    const idleMs = Math.min(this.#options.deadlines.idleMs, Math.max(idleMsMin, ledMs / 2));
    if (remaining.length === 0 && lagMs < idleMs) {
      return [];
    }
    this.#timeOfferedMs = now.own;
    return this.#encoded({ type: "ttl_checkpoint", remaining });
  }

  /** Returns the command that hides the keys whose removal is late, or null if there are none. */
  #horizon(now: Readings): Command | null {
    const { deadlines, index } = this.#tables;
    const isLate = deadlines.hasBacklogOfKeys || index.isBehind(now);
    return this.#hasTime && isLate && deadlines.graceMs(now) === 0
      ? { type: "horizon", lifeMs: Math.max(0, Math.floor(now.life)) }
      : null;
  }

  /**
   * Returns a command that raises the shard to the cluster's feature level, if the shard is behind.
   * Commands of clients raise it too, but some shards get none for a long time.
   */
  #raise(): readonly Uint8Array[] {
    const { clusterLevel, deadlines } = this.#options;
    const level = clusterLevel();
    const nowMs = deadlines.clock();
    if (
      level <= this.#tables.features.level ||
      nowMs - this.#levelOfferedMs < deadlines.reofferMs
    ) {
      return [];
    }
    this.#levelOfferedMs = nowMs;
    return [encodeOwnCommand(idle, level)];
  }
}
