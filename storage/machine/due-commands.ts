import { unlessDamaged } from "../../cluster/multiraft/replica/confined-damage.ts";
import type { DueScope } from "../../cluster/multiraft/interfaces/state-machine.ts";
import { encodeOwnCommand } from "../commands/command-codec.ts";
import type { Command } from "../commands/commands.ts";
import type { DeadlineCosts } from "./deadlines/deadlines.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import type { ShardTables } from "./shard-tables.ts";
import { checkpointBytesOf, expirationBytesOf } from "./stored-bytes.ts";

/** A command that does nothing. Its envelope or its log entry has the effect. */
const idle: Command = { type: "ttl_checkpoint", remaining: [] };

/** Finds the commands that the leader of a data shard proposes by itself. */
export class DueCommands {
  readonly #tables: ShardTables;
  readonly #options: Pick<KvStateMachineOptions, "clusterLevel" | "deadlines" | "stamp">;
  #levelOfferedMs = -Infinity;

  constructor(tables: ShardTables, options: KvStateMachineOptions) {
    this.#tables = tables;
    this.#options = options;
  }

  /** Returns the encoded commands that are due now. Expirations fill what is left of `limit`. */
  take(
    limit: number,
    scope: DueScope,
    onException: DeadlineCosts["onException"],
  ): readonly Uint8Array[] {
    const { store, features, deadlines, idempotency, arcs, arcSteps, feed } = this.#tables;
    const trim = feed.needsEntry(this.#options.stamp) ? idle : null;
    const own = [idempotency.due(), arcSteps.due(), trim].filter((command) => command !== null);
    const first = [
      ...this.#raise(),
      ...own.map((command) => encodeOwnCommand(command, features.level)),
    ];
    const costs: DeadlineCosts = {
      expiration: (of) => unlessDamaged(() => expirationBytesOf(of, store)),
      checkpoint: (of) => unlessDamaged(() => checkpointBytesOf(of, store)),
      isMoving: arcs.transfer === null ? undefined : (name) => !arcs.mayChange(name),
      onException,
    };
    return [...first, ...deadlines.due(limit - first.length, costs, scope)];
  }

  /** Returns the commands of a standby: kept answers expire there, and delays run. */
  ofStandby(): readonly Uint8Array[] {
    const { idempotency, features, deadlines } = this.#tables;
    const command = idempotency.due();
    const answers = command === null ? [] : [encodeOwnCommand(command, features.level)];
    return [...answers, ...deadlines.delayCheckpoints()];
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
