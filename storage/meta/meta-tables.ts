import {
  type FeatureLevel,
  firstFeatureLevel,
  predates,
  type RuleChange,
} from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import type { Revision } from "../../cluster/types.ts";
import { type BackupLedger, emptyLedger, ledgerField } from "../commands/backup-ledger.ts";
import { StoreFailure } from "../disk/failure.ts";
import type { MetaOutcome } from "../commands/meta-commands.ts";
import { isRestoring, type RestoreMark } from "../commands/restore-commands.ts";
import { MarkTable } from "./mark-table.ts";
import { AccessTable } from "./access-table.ts";
import { ReconfigurationTable } from "./reconfiguration-table.ts";
import { type Recovery, recoveryField } from "../commands/recovery.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";
import { ByteReader, type ByteWriter } from "../codec/wire-codec.ts";
import { isClosedForWrites } from "../commands/closure.ts";

/** The functions that learn about changes of the meta shard. */
export interface MetaListeners {
  /** Called with each new cluster map, from a command or from a snapshot. Must not throw. */
  readonly onMap: (map: ClusterMap) => void;
  /** Called when reconfigurations have changed, by a command or a snapshot. Must not throw. */
  readonly onReconfigurations?: () => void;
  /** Called when a command has changed the mark of a restore. Must not throw. */
  readonly onRestore?: (mark: RestoreMark, before: RestoreMark | null) => void;
}

/** The reason why a command is refused while the cluster lacks its feature. */
export const upgradeFirst =
  "some nodes run an older release: upgrade all nodes first, see docs/upgrade.md";

/** The content of the meta shard. All of it is in memory, and every change also writes its row. */
export class MetaTables {
  readonly listeners: MetaListeners;
  readonly reconfigurations: ReconfigurationTable;
  readonly access: AccessTable;
  readonly marks: MarkTable;
  map: ClusterMap | null;
  backups: BackupLedger;
  recovery: Recovery | null;
  readonly #state: StateStore;

  constructor(state: StateStore, listeners: MetaListeners) {
    this.#state = state;
    this.listeners = listeners;
    this.map = readMap(state);
    this.backups = readLedger(state);
    this.recovery = readRecovery(state);
    this.reconfigurations = new ReconfigurationTable(state);
    this.access = new AccessTable(state, () => this.#level);
    this.marks = new MarkTable(state);
  }

  /** Whether users, namespaces and shards must stay as they are, because of a switchover. */
  get isClosed(): boolean {
    return isClosedForWrites(this.marks.closure) && !isRestoring(this.marks.mark);
  }

  predates(change: RuleChange): boolean {
    return predates(this.#level, change);
  }

  get #level(): FeatureLevel {
    return this.map?.featureLevel ?? firstFeatureLevel;
  }

  /** Returns the result of a command, with the present epoch of the map. */
  outcome(type: "changed" | "stale"): MetaOutcome {
    return { type, epoch: this.map?.epoch ?? 0 };
  }

  refusal(reason: string): MetaOutcome {
    return { type: "refused", epoch: this.map?.epoch ?? 0, reason };
  }

  /** Replaces the map, in a new revision above `floor`. */
  putMap(map: ClusterMap, floor: Revision): void {
    this.#state.nextRevision(floor);
    this.#state.write(stateTable.clusterMap, soleRow, writeMap, map);
    this.map = map;
    this.listeners.onMap(map);
  }

  putBackups(backups: BackupLedger): void {
    this.#state.write(stateTable.backupLedger, soleRow, ledgerField.write, backups);
    this.backups = backups;
  }

  putRecovery(recovery: Recovery): void {
    this.#state.write(stateTable.recovery, soleRow, recoveryField.write, recovery);
    this.recovery = recovery;
  }

  /** Reads everything again and tells the listeners, because a snapshot has replaced the state. */
  reload(): void {
    this.map = readMap(this.#state);
    this.backups = readLedger(this.#state);
    this.recovery = readRecovery(this.#state);
    this.reconfigurations.reload();
    this.access.reload();
    this.marks.reload();
    this.listeners.onReconfigurations?.();
    if (this.map !== null) {
      this.listeners.onMap(this.map);
    }
  }
}

function writeMap(writer: ByteWriter, map: ClusterMap): void {
  writer.raw(encodeMap(map));
}

function readLedger(state: StateStore): BackupLedger {
  const body = state.get(stateTable.backupLedger, soleRow);
  return body === null ? emptyLedger : ledgerField.read(new ByteReader(body));
}

function readRecovery(state: StateStore): Recovery | null {
  const body = state.get(stateTable.recovery, soleRow);
  return body === null ? null : recoveryField.read(new ByteReader(body));
}

function readMap(state: StateStore): ClusterMap | null {
  const body = state.get(stateTable.clusterMap, soleRow);
  if (body === null) {
    return null;
  }
  const decoded = decodeMap(body);
  if (decoded.type === "refused") {
    throw new StoreFailure("corrupt", `the stored cluster map is not valid: ${decoded.reason}`);
  }
  return decoded.map;
}
