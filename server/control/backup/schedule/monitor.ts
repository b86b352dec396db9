import { resolve } from "node:path";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { namespacesOf } from "../../../../cluster/sharding/namespace-changes.ts";
import { parseTarget } from "../../../../storage/backup/targets/open-target.ts";
import type { BackupCommand, BackupLedger } from "../../../../storage/commands/backup-ledger.ts";
import type { MetaOutcome } from "../../../../storage/commands/meta-commands.ts";
import type {
  WithAge,
  BackupHistory,
  BackupStatus,
  ContinuousBackup,
  KnownBackup,
  ReportedBackup,
} from "../../../base/api/backups.ts";
import { notStarted, ServiceError } from "../../../base/api/errors.ts";
import type { ClusterEvent } from "../../../base/api/events.ts";
import type { Config } from "../../../base/config/config.ts";
import { metaShard } from "../../../../cluster/types.ts";
import {
  isRestoring,
  type RestoreMark,
  restoredRevisionOf,
} from "../../../../storage/commands/restore-commands.ts";
import type { BackupSource } from "../../../base/api/operations.ts";
import { isDrill } from "../../../base/api/restores.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import { LedgerObserver, type LedgerObserverOptions } from "./ledger-observer.ts";
import { Schedule, type ScheduleOptions } from "./schedule.ts";
import type { BackupStore } from "./store.ts";

interface MonitorOptions
  extends
    LedgerObserverOptions,
    Pick<
      ScheduleOptions,
      "incarnation" | "obstacle" | "take" | "log" | "restoredRevision" | "isWritten" | "continuous"
    > {
  readonly config: Pick<
    Config,
    | "nodeId"
    | "backupTarget"
    | "backupInterval"
    | "backupKeep"
    | "backupTimeout"
    | "backupContinuous"
    | "backupContinuousDays"
  >;
  /** Null if this node takes no backups. */
  readonly store: BackupStore | null;
  readonly map: () => ClusterMap | null;
  readonly propose: (command: BackupCommand) => Promise<MetaOutcome>;
  readonly onEvent: (event: ClusterEvent) => void;
}

/** Returns the monitor of a node. With a store, it also takes the backups of the schedule. */
export function backupMonitorOf(
  node: NodeCore & { readonly backups: BackupSource; readonly archiver: ContinuousBackup },
  store: BackupStore | null,
): BackupMonitor {
  const { env, meta, replicas, leaderOf, localReads, backups } = node;
  return new BackupMonitor({
    ...env,
    store,
    continuous: node.archiver,
    incarnation: `${env.instanceId}/${env.incarnation}`,
    map: () => (node.router.awaitsLevel ? null : meta.map),
    ledger: () => meta.backups,
    hasLeader: () =>
      leaderOf(metaShard) !== null &&
      Boolean(replicas.multiRaft.replica(metaShard)?.raft.leader) &&
      localReads.keepsUp(metaShard),
    obstacle: () => obstacleIn(meta.restore),
    restoredRevision: () => restoredRevisionOf(meta.restore),
    isWritten: () =>
      [...replicas.multiRaft.replicas()].some(
        ({ shard }) =>
          (replicas.machine(shard)?.revision ?? replicas.namespace(shard)?.status.keys ?? 0) > 0,
      ),
    take: (signal) => backups.take(signal),
    propose: meta.propose,
  });
}

function obstacleIn(mark: RestoreMark | null): string | null {
  if (isDrill(mark)) {
    return "this cluster is a drill, and stores no backups";
  }
  return isRestoring(mark) ? "a restore is not complete" : null;
}

/** A reported backup may be this far in the future, because clocks differ. */
const futureMaxMs = 3_600_000;

/** Reports the state of backups on every node, and runs the schedule on nodes that have one. */
export class BackupMonitor implements BackupHistory {
  readonly #options: MonitorOptions;
  readonly #observer: LedgerObserver;
  readonly #schedule: Schedule | null;
  #announced: BackupLedger | null = null;

  constructor(options: MonitorOptions) {
    this.#options = options;
    this.#observer = new LedgerObserver(options);
    const { config, store, map } = options;
    this.#schedule =
      store &&
      new Schedule({
        ...options,
        store,
        nodeId: config.nodeId,
        intervalMs: config.backupInterval,
        keep: config.backupKeep,
        // A node without the setting does not know the retention, so it keeps all segments.
        continuousMs: config.backupContinuous ? config.backupContinuousDays * 86_400_000 : Infinity,
        timeoutMs: config.backupTimeout,
        clusterId: () => map()?.clusterId ?? "",
        epoch: () => map()?.epoch ?? 0,
        obstacle: () => this.#obstacle(),
        namespaces: () => namespacesOf(map() ?? { shards: [] }).map((it) => it.namespace.name),
        onOmitted: (namespace, target) => this.#warnOfOmission(namespace, target),
        observer: this.#observer,
      });
  }

  /** Must be called with each tick. */
  tick(): void {
    const ledger = this.#observer.tick();
    if (ledger !== this.#announced) {
      this.#announce(ledger);
    }
    this.#schedule?.tick(ledger);
  }

  /** Gives up the backup that this node is taking. */
  async stop(): Promise<void> {
    await this.#schedule?.stop(this.#options.ledger());
  }

  status(): BackupStatus {
    const { backupTarget: given, backupInterval: intervalMs, backupKeep } = this.#options.config;
    // Commands that run in other directories use this name.
    const target = given && parseTarget(given) === null ? resolve(given) : given;
    const { scheduled, manual, running, failure, failuresInRow } = this.#options.ledger();
    const observer = this.#observer;
    const aged = <Event extends { node: string; atMs: number }>(event: Event): WithAge<Event> => ({
      ...event,
      ageMs: observer.ageMs(event),
    });
    const verified = scheduled && { ...aged(scheduled), kind: "scheduled" as const };
    const known: KnownBackup[] = verified === null ? [] : [verified];
    if (manual !== null) {
      known.push({ ...manual, ageMs: observer.ageByTimeOfDay(manual), kind: "manual" });
    }
    return {
      schedule:
        target === null
          ? null
          : { target, intervalMs, keep: backupKeep, waiting: this.#obstacle() },
      last: known.sort((a, b) => a.ageMs - b.ageMs)[0] ?? null,
      verified,
      running: running && aged(running),
      failure: failure && aged(failure),
      failuresInRow,
      continuous: this.#options.continuous.status(),
    };
  }

  async stored(): ReturnType<BackupHistory["stored"]> {
    const inventory = await this.#options.store?.inventory().catch((cause: Error) => {
      throw new ServiceError("backup_target_failed", cause.message, { cause, retryAfterMs: 5000 });
    });
    return inventory ?? { target: null, backups: [], suggested: [] };
  }

  async report(reported: ReportedBackup): Promise<void> {
    const { config, propose, wallClock } = this.#options;
    if (this.#options.map() === null) {
      throw notStarted();
    }
    if (reported.atMs > wallClock() + futureMaxMs) {
      throw new ServiceError("bad_request", "the time of the backup is in the future");
    }
    const backup = { ...reported, node: config.nodeId };
    await propose({ type: "backup", ifStep: 0, change: { type: "manual", backup } });
  }

  #obstacle(): string | null {
    return this.#options.map() === null ? "this node is starting" : this.#options.obstacle();
  }

  #warnOfOmission(namespace: string, target: string): void {
    const { config, log, onEvent } = this.#options;
    const reason =
      "it was not open yet, or a restore or an import had not ended. `flotilla status` names the next step";
    log.warn({ namespace, target, reason }, "a scheduled backup lacks a namespace");
    const detail = `the backup ${target} lacks the namespace ${namespace}: ${reason}`;
    onEvent({ kind: "backup_lacks_namespace", detail, nodeId: config.nodeId });
  }

  /** Logs the results that are new in the ledger, and adds them to the events. */
  #announce(ledger: BackupLedger): void {
    const { log, onEvent } = this.#options;
    const before = this.#announced ?? ledger;
    this.#announced = ledger;
    this.#options.store?.onStored?.(ledger.scheduled?.target ?? "");
    for (const kind of ["scheduled", "manual"] as const) {
      const backup = ledger[kind];
      if (backup !== null && backup.atMs !== before[kind]?.atMs) {
        const { target, bytes, keys, node } = backup;
        log.info({ kind, target, bytes, keys, by: node }, "a backup is complete");
        const detail = `a ${kind} backup is complete: ${target}`;
        onEvent({ kind: "backup_complete", detail, nodeId: node });
      }
    }
    const { failure } = ledger;
    if (failure !== null && failure.atMs !== before.failure?.atMs) {
      const { node, reason } = failure;
      log.warn({ reason, by: node }, "the schedule of backups has failed");
      const detail = `the schedule of backups has failed on ${node}: ${reason}`;
      onEvent({ kind: "backup_failed", detail, nodeId: node });
    }
  }
}
