import type { ClusterMap, MapChange } from "../../../../cluster/sharding/cluster-map.ts";
import { newGroupSize, planFirstVoters } from "../../../../cluster/sharding/group-sizes.ts";
import {
  namespaceNamed,
  type NamespaceShardRecord,
  namespacesOf,
} from "../../../../cluster/sharding/namespace-changes.ts";
import {
  namespaceDefaults,
  type NamespaceSettings,
  wrongNamespaceName,
} from "../../../../cluster/sharding/namespaces.ts";
import { votingNodes } from "../../../../cluster/sharding/readers.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import type { MapCommand, MetaOutcome } from "../../../../storage/commands/meta-commands.ts";
import { isOfOutage, notStarted, ServiceError } from "../../../base/api/errors.ts";
import type { KeyedChange, MapChangeCommand } from "../../../base/api/meta-changes.ts";
import type { DeletionOptions, NamespaceOperations } from "../../../base/api/namespaces.ts";
import { WriteTracker } from "../../../base/api/writes.ts";
import type { Log } from "../../../base/runtime/log.ts";
import { pause } from "../../../base/runtime/timers.ts";
import { inSlices, type Slicing } from "../shards/time-slices.ts";

interface NamespaceRequestsOptions extends Slicing {
  readonly map: () => ClusterMap | null;
  readonly mayTake: (id: NodeId) => boolean;
  readonly isDiskLow: (id: NodeId) => boolean;
  readonly propose: (command: MapCommand) => Promise<MetaOutcome>;
  /** Resolves when this node has the present map, or has waited long enough for it. */
  readonly catchUp: () => Promise<void>;
  /** Like `catchUp`, but rejects if the meta shard does not answer. */
  readonly confirm: () => Promise<void>;
  readonly archive: NamespaceArchive;
  readonly log: Pick<Log, "warn">;
}

/** The part of continuous backup that a deletion needs; see `Archiver`. */
export interface NamespaceArchive {
  flush(deadlineMs: number): Promise<string | null>;
  expedite(): void;
}

/** Timeout of a request that has none of its own. */
const defaultTimeoutMs = 30_000;
/** Interval at which a waiting request checks the map. */
const pollMs = 25;
/** The longest wait of a deletion for continuous backup, and the time that it leaves for itself. */
const archiveMs = { max: 10_000, spare: 1500 };

/** Changes the namespaces in the cluster map for clients. `NamespaceOpener` opens the new ones. */
export class NamespaceRequests implements NamespaceOperations {
  readonly #options: NamespaceRequestsOptions;
  #isStopped = false;

  constructor(options: NamespaceRequestsOptions) {
    this.#options = options;
  }

  /** Ends all waiting requests. */
  stop(): void {
    this.#isStopped = true;
  }

  async list(): Promise<readonly NamespaceShardRecord[]> {
    await this.#options.catchUp();
    return namespacesOf(this.#map()).toSorted((a, b) =>
      a.namespace.name < b.namespace.name ? -1 : 1,
    );
  }

  async get(name: string): Promise<NamespaceShardRecord> {
    checkName(name);
    await this.#options.catchUp();
    if (namespaceNamed(this.#map(), name) === undefined) {
      await this.#options.confirm();
    }
    const shard = namespaceNamed(this.#map(), name);
    if (shard === undefined) {
      throw new ServiceError("no_such_namespace", `there is no namespace ${name}`);
    }
    return shard;
  }

  put(
    name: string,
    settings: Partial<NamespaceSettings> = {},
    deadlineMs = this.#options.clock() + defaultTimeoutMs,
    once?: KeyedChange,
  ): Promise<NamespaceShardRecord> {
    return WriteTracker.during((writes) => this.#put(name, settings, deadlineMs, writes, once));
  }

  async #put(
    name: string,
    settings: Partial<NamespaceSettings>,
    deadlineMs: number,
    writes: WriteTracker,
    once?: KeyedChange,
  ): Promise<NamespaceShardRecord> {
    checkName(name);
    await this.#options.catchUp();
    const decide = async (map: ClusterMap): Promise<MapChange | null> => {
      const old = namespaceNamed(map, name);
      const before = old?.namespace ?? namespaceDefaults;
      const { quotaBytes = before.quotaBytes, historyMs = before.historyMs } = settings;
      const next = { quotaBytes, historyMs };
      if (old === undefined) {
        return { type: "addNamespace", name, settings: next, node: await this.#firstVoter(map) };
      }
      const isAsked = settings.quotaBytes !== undefined || settings.historyMs !== undefined;
      return isAsked ? { type: "setNamespace", id: old.id, settings: next } : null;
    };
    await this.#change(deadlineMs, writes, decide, once);
    for (;;) {
      const shard = namespaceNamed(this.#map(), name);
      if (shard === undefined) {
        throw new ServiceError("no_such_namespace", `the namespace ${name} was deleted meanwhile`);
      }
      if (shard.namespace.isOpen) {
        return shard;
      }
      const detail = `the namespace ${name} exists, but is not open yet: it opens when enough nodes can take its replicas`;
      await this.#wait(deadlineMs, new ServiceError("outcome_unknown", detail));
    }
  }

  /** Records that a load begins. */
  noteLoad(id: ShardId, deadlineMs: number, aboveEpoch = 0): Promise<void> {
    return WriteTracker.during((writes) =>
      this.#change(deadlineMs, writes, (map) => {
        const isDue = namespacesOf(map).some(
          (it) => it.id === id && (!it.namespace.hasLoad || map.epoch <= aboveEpoch),
        );
        return Promise.resolve(isDue ? { type: "noteLoad", id } : null);
      }),
    );
  }

  /** The feed goes with the namespace, so continuous backup first gets some seconds to store it. */
  async delete(
    name: string,
    deadlineMs = this.#options.clock() + defaultTimeoutMs,
    options: DeletionOptions = {},
  ): Promise<boolean> {
    const { shard, once, onUnarchived } = options;
    const { archive, catchUp, log } = this.#options;
    checkName(name);
    if (once !== undefined && (await once.recall()) !== null) {
      return true;
    }
    await catchUp();
    const first = namespaceNamed(this.#map(), name);
    if (shard !== undefined && first?.id !== shard) {
      return false;
    }
    if (first === undefined) {
      // This node may have an old map. An empty change succeeds only with the present epoch.
      await this.#change(deadlineMs, new WriteTracker(), (map) => {
        const isAbsent = namespaceNamed(map, name) === undefined;
        return Promise.resolve(isAbsent ? { type: "setReplicas", replicas: [] } : null);
      });
      return (
        namespaceNamed(this.#map(), name) !== undefined && this.delete(name, deadlineMs, options)
      );
    }
    const reason = first.namespace.isOpen
      ? await archive.flush(this.#archiveEnd(deadlineMs))
      : null;
    const decide = (map: ClusterMap): Promise<MapChange | null> => {
      const now = namespaceNamed(map, name);
      // Only a namespace that is not open gets a new id. Otherwise, somebody has created another.
      const isSame = now !== undefined && (now.id === first.id || !first.namespace.isOpen);
      return Promise.resolve(isSame ? { type: "removeShard", id: now.id } : null);
    };
    await WriteTracker.during((writes) => this.#change(deadlineMs, writes, decide, once));
    // A restore refuses the moments between the deletion and the segments around it.
    archive.expedite();
    if (reason !== null) {
      log.warn(
        { namespace: name, reason },
        "a namespace is deleted before its last changes are in continuous backup",
      );
      onUnarchived?.(reason);
    }
    return true;
  }

  #archiveEnd(deadlineMs: number): number {
    const nowMs = this.#options.clock();
    const leftMs = deadlineMs - nowMs;
    return nowMs + Math.min(archiveMs.max, Math.max(leftMs / 2, leftMs - archiveMs.spare));
  }

  /** Proposes the change that fits the present map, until this node has applied one. */
  async #change(
    deadlineMs: number,
    writes: WriteTracker,
    decide: (map: ClusterMap) => Promise<MapChange | null>,
    once?: KeyedChange,
  ): Promise<void> {
    let failure = new ServiceError("overloaded", "the cluster keeps changing: try again");
    for (;;) {
      if (once !== undefined && (await once.recall()) !== null) {
        writes.markWritten();
        return this.#options.catchUp();
      }
      const map = this.#map();
      const change = await decide(map);
      if (change === null) {
        return;
      }
      const outcome = await this.#propose(
        { type: "change", change, ifEpoch: map.epoch },
        writes,
        once,
      );
      if (outcome instanceof ServiceError) {
        failure = failure.code === "outcome_unknown" ? failure : outcome;
        if (isOfOutage(failure)) {
          throw failure;
        }
      } else if (outcome.type === "refused") {
        throw new ServiceError("cluster_refuses", outcome.reason);
      } else if (outcome.type === "changed") {
        return this.#reach(outcome.epoch, deadlineMs);
      }
      await this.#wait(deadlineMs, failure);
    }
  }

  /** Resolves to the error if the meta shard did not answer. The epoch makes a retry safe. */
  async #propose(
    command: MapChangeCommand,
    writes: WriteTracker,
    once?: KeyedChange,
  ): Promise<MetaOutcome | ServiceError> {
    try {
      return await writes.trackProposal(
        once?.propose(command, "") ?? this.#options.propose(command),
      );
    } catch (error) {
      if (error instanceof ServiceError) {
        return error;
      }
      throw error;
    }
  }

  async #reach(epoch: number, deadlineMs: number): Promise<void> {
    while (this.#map().epoch < epoch) {
      const detail = "the change is stored, but has not reached this node yet";
      await this.#wait(deadlineMs, new ServiceError("outcome_unknown", detail));
    }
  }

  async #wait(deadlineMs: number, failure: ServiceError): Promise<void> {
    if (this.#isStopped || this.#options.clock() >= deadlineMs) {
      throw failure;
    }
    await pause(this.#options.timers, pollMs);
  }

  async #firstVoter(map: ClusterMap): Promise<NodeId> {
    const nodes = votingNodes(map).map(({ id }) => id);
    const low = nodes.filter(this.#options.isDiskLow);
    if (low.length > 0 && 2 * (nodes.length - low.length) <= newGroupSize(map)) {
      const detail = `too few nodes have space for a new namespace (nearly full: ${low.join(", ")})`;
      throw new ServiceError("disk_full", `${detail}; nothing was done`);
    }
    const [node] = await inSlices(planFirstVoters(map, 1, this.#options), this.#options);
    if (node === undefined) {
      throw new ServiceError("cluster_refuses", "no active node can take a namespace: add a node");
    }
    return node;
  }

  #map(): ClusterMap {
    const map = this.#options.map();
    if (map === null) {
      throw notStarted();
    }
    return map;
  }
}

function checkName(name: string): void {
  const reason = wrongNamespaceName(name);
  if (reason !== null) {
    throw new ServiceError("bad_request", reason);
  }
}
