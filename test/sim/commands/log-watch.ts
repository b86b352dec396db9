import { featureLevels } from "../../../cluster/feature-level.ts";
import type { Entry } from "../../../cluster/types.ts";
import { decodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { decodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import type { Scene } from "./scene.ts";

/** Sees the commands that data shards apply, from its creation until `stop`. */
export class LogWatch {
  /** The number of commands of each type. */
  readonly counts: Record<string, number> = {};
  /** Called for each command, before its first replica applies it. */
  onCommand: (command: Command) => void = () => {};
  readonly #apply = Object.getOwnPropertyDescriptor(KvStateMachine.prototype, "apply");
  #scene: Scene | null = null;
  #applied = new Map<number, number>();
  /** The level at which each part was prepared, by shard and attempt. */
  readonly #levels = new Map<string, number>();
  /** The parts whose rules have changed below the feature `prepared_rules`. */
  readonly #changed = new Set<string>();

  constructor() {
    const apply = this.#apply?.value;
    const see = this.#see.bind(this);
    KvStateMachine.prototype.apply = function (entry, configuration) {
      see(this, entry);
      return apply.call(this, entry, configuration);
    };
  }

  /** Takes all further entries for those of this cluster. */
  follow(scene: Scene): void {
    this.#scene = scene;
    this.#applied = new Map();
  }

  stop(): void {
    Object.defineProperty(KvStateMachine.prototype, "apply", this.#apply);
  }

  #see(machine: KvStateMachine, entry: Entry): void {
    if (entry.type !== "command" || entry.index <= (this.#applied.get(machine.shard) ?? 0)) {
      return;
    }
    this.#applied.set(machine.shard, entry.index);
    let level = machine.featureLevel;
    for (const encoded of decodeEntryPayload(entry.payload).commands) {
      const envelope = decodeCommandEnvelope(encoded);
      const { command } = envelope;
      level = Math.max(level, envelope.level);
      this.counts[command.type] = (this.counts[command.type] ?? 0) + 1;
      this.#followParts(`${machine.shard} `, level, command);
      this.onCommand(command);
    }
  }

  /** Below level 8, a part finishes as in release 0.6.0, which may contradict its answer. */
  #followParts(shard: string, level: number, command: Command): void {
    if (level < featureLevels.prepared_rules) {
      const hasStarts = level >= featureLevels.job_starts;
      for (const [part, prepared] of this.#levels) {
        const hasRisen = hasStarts && prepared < featureLevels.job_starts;
        if (part.startsWith(shard) && (hasRisen || command.type === "revive")) {
          this.#changed.add(part);
        }
      }
    }
    if (command.type === "txn_prepare" && !this.#levels.has(shard + command.attempt.id)) {
      this.#levels.set(shard + command.attempt.id, level);
    } else if (command.type === "txn_decide") {
      this.#levels.delete(shard + command.attempt.id);
    } else if (command.type === "txn_finish") {
      this.#levels.delete(shard + command.id);
      const hasChanged = this.#changed.has(shard + command.id);
      if (command.commit !== null && hasChanged) {
        this.#scene?.history.unjudged.add(command.commit.revision);
      }
    }
  }
}
