import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { metaShard } from "../../cluster/types.ts";
import type { AccessCommand, AccessOutcome, AccessState } from "../../storage/access/access.ts";
import { decodeAccessOutcome } from "../../storage/access/access-codec.ts";
import { type BackupLedger, emptyLedger } from "../../storage/commands/backup-ledger.ts";
import {
  decodeMetaOutcome,
  encodeMetaCommand,
  type MetaCommand,
} from "../../storage/commands/meta-commands.ts";
import type { Recovery } from "../../storage/commands/recovery.ts";
import type { RestoreMark } from "../../storage/commands/restore-commands.ts";
import type { MetaStateMachine } from "../../storage/meta/meta-state-machine.ts";
import type { IdempotencyKey } from "../../storage/commands/commands.ts";
import { ignoreServiceError, notStarted, type ServiceError } from "../base/api/errors.ts";
import type { KeyedChange, MetaDecision } from "../base/api/meta-changes.ts";
import { ownContext } from "../base/api/service.ts";
import { lossOf } from "./failures.ts";
import { syncMsOf } from "./sync-time.ts";
import { KeyedMetaChange } from "./keyed-changes.ts";
import type { LeaderTable } from "./leader-table.ts";
import type { LocalReads } from "./local-reads.ts";
import type { Majorities } from "./majorities.ts";
import type { Router } from "./router.ts";
import {
  type Closure,
  type GateCommand,
  gateOf,
  isClosedForWrites,
  isReplaced,
} from "../../storage/commands/closure.ts";

interface MetaShardOptions {
  readonly replicas: {
    readonly multiRaft: MultiRaft;
    readonly metaMachine: MetaStateMachine | null;
  };
  readonly reconciler: { readonly map: ClusterMap | null; readonly known: Promise<void> };
  readonly router: Router;
  readonly leaders: LeaderTable;
  readonly majorities: Majorities;
  readonly localReads: LocalReads;
  readonly clock: () => number;
}

/** Time that a change gets, and the number of syncs that it gets in addition. */
const proposeTimeoutMs = 5000;
const proposeSyncs = 4;
/** Time that a quorum gets for `confirm`, and the interval between two attempts. */
const confirmMs = 2000;
const pauseMs = 50;
const noReconfigurations: readonly Reconfiguration[] = [];

/** Reads the meta shard as far as this node has applied it, and proposes commands to its leader. */
export class MetaShard {
  readonly #options: MetaShardOptions;

  constructor(options: MetaShardOptions) {
    this.#options = options;
  }

  /** Null before the founding, and while the replica on this node is empty or being repaired. */
  get map(): ClusterMap | null {
    return this.#machine?.map ?? null;
  }

  /** The map by which this node routes. Unlike `map`, it stays while the replica is repaired. */
  get newestMap(): ClusterMap | null {
    return this.#options.reconciler.map;
  }

  /** Resolves when this node has its first map of a served level. */
  get known(): Promise<void> {
    return this.#options.reconciler.known;
  }

  get reconfigurations(): readonly Reconfiguration[] {
    return this.#machine?.reconfigurations ?? noReconfigurations;
  }

  get backups(): BackupLedger {
    return this.#machine?.backups ?? emptyLedger;
  }

  /** The latest recovery from a lost majority. */
  get recovery(): Recovery | null {
    return this.#machine?.recovery ?? null;
  }

  /** The latest restore. */
  get restore(): RestoreMark | null {
    return this.#machine?.restore ?? null;
  }

  /** The latest closing for writes. */
  get closure(): Closure | null {
    return this.#machine?.closure ?? null;
  }

  /** Returns whether this node knows that another cluster takes over, or has done so. */
  readonly isClosed = (): boolean => isClosedForWrites(this.closure);

  /** Returns the gate that closes shards for writes, if a promotion has replaced this cluster. */
  readonly owedGate = (): GateCommand | null =>
    this.closure !== null && isReplaced(this) ? gateOf(this.closure) : null;

  /** Like `isClosed`, but first catches up if it can, because an undo may have just ended. */
  readonly isStillClosed = async (): Promise<boolean> => {
    await this.confirm();
    return this.isClosed();
  };

  /** The records with the users and roles that a promotion would add. Empty if unknown. */
  get standbyUsers(): Uint8Array {
    return this.#machine?.standbyUsers ?? new Uint8Array(0);
  }

  /** The users and roles. Null as long as `map` is null. */
  get access(): AccessState | null {
    return this.map === null ? null : (this.#machine?.access ?? null);
  }

  readonly isLedHere = (): boolean =>
    this.#options.replicas.multiRaft.replica(metaShard)?.raft.isLeader ?? false;

  /**
   * Resolves to the decision of the meta shard. Rejects when the meta shard does not answer in
   * time; the change may have been made nevertheless.
   */
  readonly propose = async (
    command: Exclude<MetaCommand, { type: "access" | "keyed" | "time_passed" }>,
  ): Promise<MetaDecision> => {
    const doubt: { followsLostAnswer?: true } = {};
    const result = await this.#execute(command, () => (doubt.followsLostAnswer = true));
    return { ...decodeMetaOutcome(result), ...doubt };
  };

  /** See `ClusterService.keyedChange`. */
  keyedChange(resource: Uint8Array, idempotency: IdempotencyKey): KeyedChange {
    if (!this.#options.router.hasTable) {
      throw notStarted();
    }
    return new KeyedMetaChange((...sent) => this.#execute(...sent), { resource, idempotency });
  }

  /** Like `propose`, for a change of users or roles. */
  async changeAccess(command: AccessCommand): Promise<AccessOutcome> {
    return decodeAccessOutcome(await this.#execute(command));
  }

  /**
   * Waits until the replica on this node has applied all entries that were committed before the
   * call. Resolves to false if no quorum confirms that in time.
   */
  async confirm(): Promise<boolean> {
    const { leaders, majorities, localReads, clock } = this.#options;
    const deadlineMs = clock() + confirmMs;
    while (clock() < deadlineMs && !majorities.isLost(metaShard)) {
      if (await localReads.confirm(metaShard, deadlineMs).catch(ignoreServiceError)) {
        return true;
      }
      await leaders.changed(metaShard, pauseMs);
    }
    return this.#hasLastState;
  }

  /** Returns the error that names the missing voters or the halt of the meta shard, or null. */
  loss(): ServiceError | null {
    return lossOf(metaShard, this.#options.majorities);
  }

  /**
   * Whether the meta shard has halted, and this node has the state before that entry. There is no
   * newer one, as long as the halted leader keeps its majority and repeats that it leads.
   */
  get #hasLastState(): boolean {
    const { replicas, leaders, majorities, localReads } = this.#options;
    const replica = replicas.multiRaft.replica(metaShard);
    const halt = majorities.haltOf(metaShard);
    if (replica === null || halt === null || majorities.lacksMajority(metaShard)) {
      return false;
    }
    const isRecent = replica.raft.isLeader || leaders.ageMs(metaShard) < confirmMs;
    return isRecent && localReads.servesHalted(metaShard) && replica.keptIndex >= halt.index - 1;
  }

  get #machine(): MetaStateMachine | null {
    return this.#options.replicas.metaMachine;
  }

  async #execute(command: MetaCommand, onLostAnswer?: () => void): Promise<Uint8Array> {
    const { router, replicas, clock } = this.#options;
    // Any other command would be applied by the old rules of the map's level.
    if (router.awaitsLevel && !leadsToServedLevel(command)) {
      throw notStarted();
    }
    const syncMs = syncMsOf(metaShard, replicas.multiRaft, this.#options);
    const timeoutMs = proposeTimeoutMs + proposeSyncs * syncMs;
    const context = ownContext(clock() + timeoutMs, { requestId: "cluster-map" });
    return router.executeEncoded(metaShard, encodeMetaCommand(command), context, onLostAnswer);
  }
}

function leadsToServedLevel(command: MetaCommand): boolean {
  return command.type === "change"
    ? command.change.type === "raiseFeatureLevel"
    : command.type === "found";
}
