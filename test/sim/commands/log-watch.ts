import type { Entry } from "../../../cluster/types.ts";
import { decodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { decodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";

/** Sees the commands that data shards apply, from its creation until `stop`. */
export class LogWatch {
  /** The number of commands of each type. */
  readonly counts: Record<string, number> = {};
  /** Called for each command, before its first replica applies it. */
  onCommand: (command: Command) => void = () => {};
  readonly #apply = Object.getOwnPropertyDescriptor(KvStateMachine.prototype, "apply");
  #applied = new Map<number, number>();

  constructor() {
    const apply = this.#apply?.value;
    const see = this.#see.bind(this);
    KvStateMachine.prototype.apply = function (entry, configuration) {
      see(this, entry);
      return apply.call(this, entry, configuration);
    };
  }

  /** Takes all further entries for those of a new cluster. */
  reset(): void {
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
    for (const encoded of decodeEntryPayload(entry.payload).commands) {
      const { command } = decodeCommandEnvelope(encoded);
      this.counts[command.type] = (this.counts[command.type] ?? 0) + 1;
      this.onCommand(command);
    }
  }
}
