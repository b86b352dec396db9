import type {
  AppliedResult,
  FailedCommand,
  SnapshotReader,
  StateMachine,
} from "../../cluster/multiraft/interfaces/state-machine.ts";
import { firstFeatureLevel, hasFeature } from "../../cluster/feature-level.ts";
import { banLost } from "../../cluster/sharding/ban.ts";
import type { ClusterMap, MapChange } from "../../cluster/sharding/cluster-map.ts";
import {
  cutOff,
  isActive,
  isRingChange,
  type Reconfiguration,
} from "../../cluster/sharding/reconfiguration.ts";
import { changeLiveMap } from "../../cluster/sharding/map-change.ts";
import { decodeMap, encodeMap } from "../../cluster/sharding/map-json.ts";
import {
  type Configuration,
  type Entry,
  type LogIndex,
  recoveryJump,
  type Revision,
} from "../../cluster/types.ts";
import { metaShard } from "../../cluster/types.ts";
import type { Database } from "../disk/database.ts";
import {
  type AccessCommand,
  type AccessOutcome,
  type AccessState,
  featureOfChange,
} from "../access/access.ts";
import { encodeAccessOutcome } from "../access/access-codec.ts";
import {
  type BackupCommand,
  type BackupLedger,
  changeLedger,
  emptyLedger,
  featureOfBackupChange,
  ledgerField,
} from "../commands/backup-ledger.ts";
import { decodeEntryPayload } from "../commands/entry-payload.ts";
import { StoreFailure } from "../disk/failure.ts";
import type { DatabaseLogStore } from "../log/database-log-store.ts";
import {
  decodeMetaCommand,
  encodeKeyedOutcome,
  encodeMetaCommand,
  encodeMetaOutcome,
  type KeyedMetaCommand,
  type MapCommand,
  type MetaCommand,
  type MetaOutcome,
} from "../commands/meta-commands.ts";
import {
  awaitingMark,
  isRestoring,
  type RestoreMark,
  type RestoreMarkCommand,
} from "../commands/restore-commands.ts";
import { MarkTable } from "./mark-table.ts";
import { AccessTable } from "./access-table.ts";
import { ReconfigurationTable } from "./reconfiguration-table.ts";
import { type BanCommand, type Recovery, recoveryField } from "../commands/recovery.ts";
import { MetaAnswers, type MetaResult } from "../retries/meta-answers.ts";
import { applyReadable } from "../state/shard-features.ts";
import type { RowCheck } from "../state/row-check.ts";
import { SnapshotReceiver } from "../snapshot/receiver.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { StateStore } from "../state/state-store.ts";
import type { StateRecords } from "../log/database-state-batch.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";
import { ByteReader, type ByteWriter } from "../codec/wire-codec.ts";
import {
  type Closure,
  closedText,
  closureWith,
  type GateState,
  isAfterPromotion,
  isClosedForWrites,
} from "../commands/closure.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";

/** Dependencies of the state machine of the meta shard. */
export interface MetaStateMachineOptions {
  readonly database: Database;
  /** The store that provides generations for received snapshots. */
  readonly store: DatabaseLogStore;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Called with each new cluster map, from a command or from a snapshot. Must not throw. */
  readonly onMap: (map: ClusterMap) => void;
  /** Called when reconfigurations have changed, by a command or a snapshot. Must not throw. */
  readonly onReconfigurations?: () => void;
  /** Called when a command has changed the mark of a restore. Must not throw. */
  readonly onRestore?: (mark: RestoreMark, before: RestoreMark | null) => void;
}

/**
 * State machine of shard 0. Its state is the cluster map, whose epoch grows with every change, the
 * reconfigurations that change it, the users and roles, and the ledger of backups.
 */
export class MetaStateMachine implements StateMachine<DatabaseTurnBatch, SnapshotReceiver> {
  readonly #options: MetaStateMachineOptions;
  readonly #state: StateStore;
  readonly #reconfigurations: ReconfigurationTable;
  readonly #access: AccessTable;
  readonly #marks: MarkTable;
  readonly #answers: MetaAnswers;
  #map: ClusterMap | null;
  #backups: BackupLedger;
  #recovery: Recovery | null;
  /** The type of the command that is being applied. It stays if that throws. */
  #runningKind: string | null = null;

  /** Opens the state that the database contains; see `StateStore`. */
  constructor(options: MetaStateMachineOptions) {
    this.#options = options;
    this.#state = new StateStore(options.database, metaShard, null);
    this.#map = readMap(this.#state);
    this.#backups = readLedger(this.#state);
    this.#recovery = readRecovery(this.#state);
    this.#reconfigurations = new ReconfigurationTable(this.#state);
    this.#access = new AccessTable(this.#state);
    this.#marks = new MarkTable(this.#state);
    this.#answers = new MetaAnswers(this.#state, options.clock);
  }

  /** The cluster map at `appliedIndex`, or null before the cluster is founded. */
  get map(): ClusterMap | null {
    return this.#map;
  }

  /** The reconfigurations at `appliedIndex`, oldest first. Every change creates a new list. */
  get reconfigurations(): readonly Reconfiguration[] {
    return this.#reconfigurations.reconfigurations;
  }

  /** The users and roles at `appliedIndex`. Every change creates a new state. */
  get access(): AccessState {
    return this.#access.state;
  }

  /** The ledger of backups at `appliedIndex`. Every change creates a new ledger. */
  get backups(): BackupLedger {
    return this.#backups;
  }

  /** The latest restore at `appliedIndex`, or null. */
  get restore(): RestoreMark | null {
    return this.#marks.mark;
  }

  /** The latest closing for writes at `appliedIndex`, or null. */
  get closure(): Closure | null {
    return this.#marks.closure;
  }

  /** Whether users, namespaces and shards must stay as they are, because of a switchover. */
  get #isClosed(): boolean {
    return isClosedForWrites(this.closure) && !isRestoring(this.restore);
  }

  /** See `RestoreMarkCommand.users`. */
  get standbyUsers(): Uint8Array {
    return this.#marks.users;
  }

  /** The latest recovery from a lost majority, or null. */
  get recovery(): Recovery | null {
    return this.#recovery;
  }

  get appliedIndex(): LogIndex {
    return this.#state.appliedIndex;
  }

  get revision(): Revision {
    return this.#state.revision;
  }

  get digest(): string {
    return this.#state.digest;
  }

  get rows(): RowCheck {
    return this.#state.rows;
  }

  get isDirty(): boolean {
    return this.#state.isDirty;
  }

  get unstagedBytes(): number {
    return this.#state.unstagedBytes;
  }

  apply(entry: Entry, configuration: Configuration): readonly AppliedResult[] {
    this.#state.advance(entry, configuration);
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
        const outcome = this.#changeAccess(command);
        return { encode: () => encodeAccessOutcome(outcome) };
      }
      case "backup":
        return resultOf(this.#changeLedger(command));
      case "restore":
        return resultOf(this.#mark(command));
      case "closure":
        return resultOf(this.#close(command.closure));
      case "found_gate":
        return resultOf(this.#adopt(command));
      case "found":
      case "change":
      case "job":
      case "ban":
        return resultOf(this.#execute(command, floor));
    }
  }

  stage(batch: StateRecords): void {
    this.#state.stage(batch);
  }

  onDurable(): void {
    if (this.#state.onDurable()) {
      this.#map = readMap(this.#state);
      this.#backups = readLedger(this.#state);
      this.#recovery = readRecovery(this.#state);
      this.#reconfigurations.reload();
      this.#access.reload();
      this.#marks.reload();
      this.#answers.reload();
      this.#options.onReconfigurations?.();
      if (this.#map !== null) {
        this.#options.onMap(this.#map);
      }
    }
  }

  /** Only the answers to idempotency keys expire in this shard. */
  dueCommands(): readonly Uint8Array[] {
    const due = this.#answers.due();
    return due === null ? [] : [encodeMetaCommand(due)];
  }

  snapshot(): SnapshotReader {
    return this.#state.snapshot();
  }

  receiveSnapshot(): SnapshotReceiver {
    const { database, store } = this.#options;
    return new SnapshotReceiver(database, store, metaShard);
  }

  install(batch: DatabaseTurnBatch, received: SnapshotReceiver): void {
    this.#state.install(batch, received);
  }

  #runKeyed(command: NonNullable<KeyedMetaCommand["command"]>, floor: Revision): MetaResult {
    if (command.type === "access") {
      const outcome = this.#changeAccess(command);
      return { outcome: encodeAccessOutcome(outcome), isChanged: outcome.type === "changed" };
    }
    const outcome = this.#execute(command, floor);
    return { outcome: encodeMetaOutcome(outcome), isChanged: outcome.type === "changed" };
  }

  #changeAccess(command: AccessCommand): AccessOutcome {
    const { epoch } = this.#access.state;
    if (
      !hasFeature(this.#map?.featureLevel ?? firstFeatureLevel, featureOfChange(command.change))
    ) {
      return { type: "refused", epoch, code: "upgrade_pending", reason: upgradeFirst };
    }
    if (this.#isClosed) {
      return { type: "refused", epoch, code: "writes_closed", reason: closedText };
    }
    return this.#access.apply(command);
  }

  #changeLedger(command: BackupCommand): MetaOutcome {
    const epoch = this.#map?.epoch ?? 0;
    const feature = featureOfBackupChange(command.change);
    if (!hasFeature(this.#map?.featureLevel ?? firstFeatureLevel, feature)) {
      return { type: "refused", epoch, reason: upgradeFirst };
    }
    const next = changeLedger(this.#backups, command);
    if (next === null) {
      return { type: "stale", epoch };
    }
    this.#state.put(this.#state.find(stateTable.backupLedger, soleRow), ledgerField.write, next);
    this.#backups = next;
    return { type: "changed", epoch };
  }

  #mark({ mark, access, users }: RestoreMarkCommand): MetaOutcome {
    const epoch = this.#map?.epoch ?? 0;
    const before = this.#marks.mark;
    const level = this.#map?.featureLevel ?? firstFeatureLevel;
    if (!hasFeature(level, "restore")) {
      return { type: "refused", epoch, reason: upgradeFirst };
    }
    const rivals = isRestoring(mark)
      ? this.reconfigurations.filter(isRingChange).filter(isActive)
      : [];
    const [rival] = rivals;
    // A mark without a run is of a restore that a recovery has found. The reconfigurations had
    // ended before it.
    const isFound = mark.run === "" && hasFeature(level, "closing_marks");
    if (rival !== undefined && !isFound) {
      const reason = `job ${rival.id} changes the shards: restore when it has ended, or cancel it`;
      return { type: "refused", epoch, reason };
    }
    const { closure } = this;
    const isSwitched = closure?.phase === "switched";
    if (this.#isClosed && !isSwitched && mark.run !== "") {
      return { type: "refused", epoch, reason: closedText };
    }
    if (!this.#marks.replace(mark, users)) {
      return { type: "stale", epoch };
    }
    for (const reconfiguration of rivals) {
      this.#reconfigurations.put(cutOff(reconfiguration));
      this.#options.onReconfigurations?.();
    }
    if (access !== null) {
      this.#access.restore(access, isSwitched);
    }
    if (isSwitched && mark.phase === "done") {
      this.#marks.putClosure({ ...closure, step: closure.step + 1, phase: "open" });
    }
    this.#options.onRestore?.(mark, before);
    return { type: "changed", epoch };
  }

  #close(closure: Closure): MetaOutcome {
    const epoch = this.#map?.epoch ?? 0;
    if (closure.step !== (this.closure?.step ?? 0) + 1) {
      return { type: "stale", epoch };
    }
    const reason = this.#objectionTo(closure);
    if (reason !== null) {
      return { type: "refused", epoch, reason };
    }
    this.#marks.putClosure(closure);
    return { type: "changed", epoch };
  }

  /** Nothing may object, because the cluster that has taken over may take writes. */
  #adopt(gate: GateState): MetaOutcome {
    const closure = closureWith(this.closure, gate);
    if (closure !== null) {
      this.#marks.putClosure(closure);
    }
    return { type: closure === null ? "stale" : "changed", epoch: this.#map?.epoch ?? 0 };
  }

  #objectionTo({ phase }: Closure): string | null {
    if (this.#map === null || !hasFeature(this.#map.featureLevel, "switchover")) {
      return upgradeFirst;
    }
    if (isRestoring(this.restore)) {
      return "this cluster is a standby, or its restore is not complete";
    }
    const reconfiguration = this.reconfigurations.filter(isRingChange).find(isActive);
    const unborn = namespacesOf(this.#map).find(({ namespace }) => !namespace.isOpen);
    if (phase === "closing" && reconfiguration !== undefined) {
      return `job ${reconfiguration.id} changes the shards: switch when it has ended, or cancel it`;
    }
    return phase === "closing" && unborn !== undefined
      ? `the namespace ${unborn.namespace.name} is being created: switch when it is open`
      : null;
  }

  #execute(command: MapCommand | BanCommand, floor: Revision): MetaOutcome {
    const map = this.#map;
    const epoch = map?.epoch ?? 0;
    if (command.type === "found") {
      if (map !== null) {
        return { type: "refused", epoch, reason: "the cluster is founded already" };
      }
      return command.map.epoch === 1
        ? this.#found(command.map, floor)
        : { type: "refused", epoch, reason: "a founding map has epoch 1" };
    }
    if (map === null) {
      return { type: "refused", epoch, reason: "the cluster is not founded yet" };
    }
    if (command.ifEpoch !== null && command.ifEpoch !== epoch) {
      return { type: "stale", epoch };
    }
    if (command.type === "ban") {
      return this.#ban(map, command.recovery, floor);
    }
    if (command.type === "job") {
      return this.#executeReconfiguration(map, command, floor);
    }
    if (this.#isClosed && isOfNamespace(command.change, map)) {
      return { type: "refused", epoch, reason: closedText };
    }
    const next = changeLiveMap(map, command.change);
    return next.type === "ok"
      ? this.#replace(next.map, floor)
      : { type: "refused", epoch, reason: next.reason };
  }

  #found({ awaitsRestore, ...map }: ClusterMap, floor: Revision): MetaOutcome {
    if (awaitsRestore) {
      this.#marks.replace(awaitingMark);
    }
    return this.#replace(map, floor);
  }

  #ban(map: ClusterMap, recovery: Recovery, floor: Revision): MetaOutcome {
    const next = banLost(map, recovery);
    if (next.type === "refused") {
      return { type: "refused", epoch: map.epoch, reason: next.reason };
    }
    this.#state.put(this.#state.find(stateTable.recovery, soleRow), recoveryField.write, recovery);
    this.#recovery = recovery;
    if (recovery.shards.some(({ shard }) => shard === metaShard)) {
      // Nodes trust each other's checks of a client if their users have the same epoch.
      this.#access.raiseEpoch(recoveryJump);
    }
    return this.#replace(next.map, floor);
  }

  #executeReconfiguration(
    map: ClusterMap,
    { job: reconfiguration, change }: Extract<MapCommand, { type: "job" }>,
    floor: Revision,
  ): MetaOutcome {
    const { epoch } = map;
    const objection = hasFeature(map.featureLevel, "jobs")
      ? this.#reconfigurations.objectionTo(reconfiguration)
      : upgradeFirst;
    if (objection !== null) {
      return objection === "stale"
        ? { type: "stale", epoch }
        : { type: "refused", epoch, reason: objection };
    }
    if (isRingChange(reconfiguration) && isRestoring(this.restore)) {
      return { type: "refused", epoch, reason: "a restore has begun: finish or abandon it first" };
    }
    // A promotion waits for no reconfiguration, and the cluster can become a standby only after its
    // end.
    const mayEnd =
      isAfterPromotion(this.closure) &&
      this.reconfigurations.some(({ id }) => id === reconfiguration.id);
    if (isRingChange(reconfiguration) && this.#isClosed && !mayEnd) {
      return { type: "refused", epoch, reason: closedText };
    }
    const next = change === null ? null : changeLiveMap(map, change);
    if (next?.type === "refused") {
      return { type: "refused", epoch, reason: next.reason };
    }
    this.#reconfigurations.put(reconfiguration);
    const outcome: MetaOutcome =
      next === null ? { type: "changed", epoch } : this.#replace(next.map, floor);
    this.#options.onReconfigurations?.();
    return outcome;
  }

  #replace(map: ClusterMap, floor: Revision): MetaOutcome {
    this.#state.nextRevision(floor);
    this.#state.put(this.#state.find(stateTable.clusterMap, soleRow), writeMap, map);
    this.#map = map;
    this.#options.onMap(map);
    return { type: "changed", epoch: map.epoch };
  }
}

const upgradeFirst =
  "some nodes run an older release: upgrade all nodes first, see docs/upgrade.md";

function resultOf(outcome: MetaOutcome): AppliedResult {
  return { encode: () => encodeMetaOutcome(outcome) };
}

function isOfNamespace(change: MapChange, map: ClusterMap): boolean {
  return change.type === "removeShard"
    ? namespacesOf(map).some(({ id }) => id === change.id)
    : change.type === "addNamespace" || change.type === "setNamespace";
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
