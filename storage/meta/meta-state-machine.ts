import type {
  AppliedResult,
  FailedCommand,
  StateMachine,
} from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { type Configuration, type Entry, metaShard, type Revision } from "../../cluster/types.ts";
import type { AccessState } from "../access/access.ts";
import { encodeAccessOutcome } from "../access/access-codec.ts";
import type { BackupLedger } from "../commands/backup-ledger.ts";
import { decodeEntryPayload } from "../commands/entry-payload.ts";
import {
  decodeMetaCommand,
  encodeKeyedOutcome,
  encodeMetaCommand,
  encodeMetaOutcome,
  type KeyedMetaCommand,
  type MetaCommand,
  type MetaOutcome,
} from "../commands/meta-commands.ts";
import type { RestoreMark } from "../commands/restore-commands.ts";
import { applyAccess } from "./access-commands.ts";
import { applyBackup } from "./backup-commands.ts";
import { applyMapCommand } from "./map-commands.ts";
import { type MetaListeners, MetaTables } from "./meta-tables.ts";
import { applyRestoreMark } from "./restore-commands.ts";
import { applyClosure, applyFoundGate } from "./switchover-commands.ts";
import type { Recovery } from "../commands/recovery.ts";
import { MetaAnswers, type MetaResult } from "../retries/meta-answers.ts";
import { applyReadable } from "../state/shard-features.ts";
import { StoredMachine, type StoredMachineOptions } from "../state/stored-machine.ts";
import type { Closure } from "../commands/closure.ts";

interface MetaStateMachineOptions
  extends Pick<StoredMachineOptions, "database" | "store">, MetaListeners {
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
}

/**
 * State machine of shard 0. Its state is the cluster map, whose epoch grows with every change, the
 * reconfigurations that change it, the users and roles, and the ledger of backups.
 */
export class MetaStateMachine extends StoredMachine implements StateMachine {
  readonly #tables: MetaTables;
  readonly #answers: MetaAnswers;
  /** The type of the command that is being applied. It stays if that throws. */
  #runningKind: string | null = null;

  constructor(options: MetaStateMachineOptions) {
    super({ ...options, shard: metaShard, rowCache: null });
    this.#tables = new MetaTables(this.state, options);
    this.#answers = new MetaAnswers(this.state, options.clock);
  }

  /** The cluster map at `appliedIndex`, or null before the cluster is founded. */
  get map(): ClusterMap | null {
    return this.#tables.map;
  }

  /** The reconfigurations at `appliedIndex`, oldest first. Every change creates a new list. */
  get reconfigurations(): readonly Reconfiguration[] {
    return this.#tables.reconfigurations.all;
  }

  /** The users and roles at `appliedIndex`. Every change creates a new state. */
  get access(): AccessState {
    return this.#tables.access.state;
  }

  /** The ledger of backups at `appliedIndex`. Every change creates a new ledger. */
  get backups(): BackupLedger {
    return this.#tables.backups;
  }

  /** The latest restore at `appliedIndex`, or null. */
  get restore(): RestoreMark | null {
    return this.#tables.marks.mark;
  }

  /** The latest closing for writes at `appliedIndex`, or null. */
  get closure(): Closure | null {
    return this.#tables.marks.closure;
  }

  /** See `RestoreMarkCommand.users`. */
  get standbyUsers(): Uint8Array {
    return this.#tables.marks.users;
  }

  /** The latest recovery from a lost majority, or null. */
  get recovery(): Recovery | null {
    return this.#tables.recovery;
  }

  apply(entry: Entry, configuration: Configuration): readonly AppliedResult[] {
    this.state.advance(entry, configuration);
    if (entry.type !== "command") {
      return [];
    }
    return applyReadable(metaShard, entry.index, () => {
      const { floor, commands } = decodeEntryPayload(entry.payload);
      const results = commands.map((bytes) => {
        const command = decodeMetaCommand(bytes);
        this.#runningKind =
          (command.type === "keyed" ? command.command?.type : null) ?? command.type;
        const result = this.#run(command, floor);
        this.#runningKind = null;
        return result;
      });
      this.#answers.endEntry();
      return results;
    });
  }

  failedCommand(): FailedCommand | null {
    return this.#runningKind === null ? null : { kind: this.#runningKind };
  }

  #run(command: MetaCommand, floor: Revision): AppliedResult {
    switch (command.type) {
      case "keyed": {
        const outcome = this.#answers.once(command, (inner) => this.#runKeyed(inner, floor));
        return { encode: () => encodeKeyedOutcome(outcome) };
      }
      case "time_passed":
        this.#answers.pass(command);
        return { encode: () => new Uint8Array(0) };
      case "access": {
        const outcome = applyAccess(this.#tables, command);
        return { encode: () => encodeAccessOutcome(outcome) };
      }
      case "backup":
        return resultOf(applyBackup(this.#tables, command));
      case "restore":
        return resultOf(applyRestoreMark(this.#tables, command));
      case "closure":
        return resultOf(applyClosure(this.#tables, command.closure));
      case "found_gate":
        return resultOf(applyFoundGate(this.#tables, command));
      case "found":
      case "change":
      case "job":
      case "ban":
        return resultOf(applyMapCommand(this.#tables, command, floor));
    }
  }

  onDurable(): void {
    if (this.state.onDurable()) {
      this.#answers.reload();
      this.#tables.reload();
    }
  }

  /** Only the answers to idempotency keys expire in this shard. */
  dueCommands(): readonly Uint8Array[] {
    const due = this.#answers.due();
    return due === null ? [] : [encodeMetaCommand(due)];
  }

  #runKeyed(command: NonNullable<KeyedMetaCommand["command"]>, floor: Revision): MetaResult {
    if (command.type === "access") {
      const outcome = applyAccess(this.#tables, command);
      return { outcome: encodeAccessOutcome(outcome), isChanged: outcome.type === "changed" };
    }
    const outcome = applyMapCommand(this.#tables, command, floor);
    return { outcome: encodeMetaOutcome(outcome), isChanged: outcome.type === "changed" };
  }
}

function resultOf(outcome: MetaOutcome): AppliedResult {
  return { encode: () => encodeMetaOutcome(outcome) };
}
