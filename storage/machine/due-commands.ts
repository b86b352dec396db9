import { unlessDamaged } from "../../cluster/multiraft/replica/confined-damage.ts";
import type { DueScope } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { ArcSteps } from "../arcs/move-steps.ts";
import type { ShardArcs } from "../arcs/shard-arcs.ts";
import { encodeCommandEnvelope } from "../commands/command-codec.ts";
import type { Command } from "../commands/commands.ts";
import type { StoredFeed } from "../feed/feed.ts";
import type { Idempotency } from "../retries/idempotency.ts";
import type { ShardFeatures } from "../state/shard-features.ts";
import type { StateStore } from "../state/state-store.ts";
import type { DeadlineCosts, Deadlines } from "./deadlines/deadlines.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import { checkpointBytesOf, expirationBytesOf } from "./stored-bytes.ts";

/** The parts of a shard's state machine that need commands when time passes. */
export interface ExpiringTables {
  readonly store: StateStore;
  readonly features: ShardFeatures;
  readonly deadlines: Deadlines;
  readonly idempotency: Idempotency;
  readonly arcs: ShardArcs;
  readonly arcSteps: ArcSteps;
  readonly feed: StoredFeed;
}

/** A command that does nothing. Its envelope or its log entry has the effect. */
const idle: Command = { type: "ttl_checkpoint", remaining: [] };

/** Finds the commands that the leader of a data shard proposes by itself. */
export class DueCommands {
  readonly #parts: ExpiringTables;
  readonly #options: Pick<KvStateMachineOptions, "clusterLevel" | "deadlines" | "stamp">;
  #levelOfferedMs = -Infinity;

  constructor(parts: ExpiringTables, options: KvStateMachineOptions) {
    this.#parts = parts;
    this.#options = options;
  }

  /** Returns the encoded commands that are due now. Expirations fill what is left of `limit`. */
  take(limit: number, scope: DueScope): readonly Uint8Array[] {
    const { store, features, deadlines, idempotency, arcs, arcSteps, feed } = this.#parts;
    const trim = feed.needsEntry(this.#options.stamp) ? idle : null;
    const own = [idempotency.due(), arcSteps.due(), trim].filter((command) => command !== null);
    const first = [...this.#raise(), ...own.map((command) => encode(command, features.level))];
    const costs: DeadlineCosts = {
      expiration: (of) => unlessDamaged(() => expirationBytesOf(of, store)),
      checkpoint: (of) => unlessDamaged(() => checkpointBytesOf(of, store)),
      isMoving: arcs.transfer === null ? undefined : (name) => !arcs.mayChange(name),
    };
    return [...first, ...deadlines.due(limit - first.length, costs, scope)];
  }

  /** Returns the commands of a standby: kept answers expire there, and delays run. */
  ofStandby(): readonly Uint8Array[] {
    const { idempotency, features, deadlines } = this.#parts;
    const command = idempotency.due();
    const answers = command === null ? [] : [encode(command, features.level)];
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
    if (level <= this.#parts.features.level || nowMs - this.#levelOfferedMs < deadlines.reofferMs) {
      return [];
    }
    this.#levelOfferedMs = nowMs;
    return [encode(idle, level)];
  }
}

function encode(command: Command, level: number): Uint8Array {
  return encodeCommandEnvelope({ level, request: null, idempotency: null, command });
}
