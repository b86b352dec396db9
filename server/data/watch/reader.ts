import type { NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import { isReader } from "../../../cluster/sharding/readers.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { QueryResult, ScanQuery } from "../../../storage/commands/queries.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import { ownContext, type RequestContext } from "../../base/api/service.ts";
import { lossOf } from "../../routing/failures.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { bytesForm } from "../../routing/peer-calls.ts";
import type { RoutingTable } from "../../routing/retry-loop.ts";
import type { LostPollDetector } from "../../routing/lost-polls.ts";
import type { ChangeSource } from "./changes.ts";

/** A page of keys, with the log index at which it was read. */
export type ScanPage = Extract<QueryResult, { type: "scan" }>;

/** The signal of the watch that needs a page, and the function that reserves memory for it. */
export type PageRequester = Pick<RequestContext, "signal" | "hold">;

/** Which shard owns which keys, according to one cluster map. It is immutable. */
export interface KeyOwners extends Pick<RoutingTable, "shards" | "lastMoves"> {
  /** The id of the last arc move in the map, or 0. */
  readonly lastMove: number;
  shardOf(key: Uint8Array): ShardId;
}

/** The parts of a node that watches use. Tests replace them. */
export interface WatchReader {
  /** Whether this node knows the cluster map, which lists the shards. */
  readonly isReady: boolean;
  /**
   * Returns the same object until the map changes. This function and `shardOf` throw `starting`
   * while `isReady` is false.
   */
  layout(): KeyOwners;
  shardOf(key: Uint8Array): ShardId;
  /**
   * Returns the replica of the shard on this node, or null if there is none that can serve reads,
   * or if it trails its leader. Returns the same object as long as the replica exists.
   */
  source(shard: ShardId): ChangeSource | null;
  /**
   * Returns whether the replica on this node had all committed entries a moment ago. That is not so
   * if it is cut off from its leader, or if that leader has lost its majority. Sends no message.
   */
  isCurrent(shard: ShardId): boolean;
  /** Returns whether the shard lacks its majority or has halted. */
  isLost?(shard: ShardId): boolean;
  /** Returns the error for a watch that gets no changes of a shard. */
  stallError(shard: ShardId): ServiceError;
  /**
   * Waits until the replica on this node has applied all entries that were committed before the
   * call. Resolves to false if no quorum confirmed that.
   */
  confirm(shard: ShardId): Promise<boolean>;
  /**
   * Reads a page of keys, linearizably unless this node `standsAlone`. Resolves to null if no
   * replica could serve the read in time. Rejects if the only copy of the keys is damaged.
   */
  scan(shard: ShardId, query: ScanQuery, reader: PageRequester): Promise<ScanPage | null>;
  /** Returns the other voters of the shard. Readers are left out, because they may be far away. */
  members(shard: ShardId): readonly NodeId[];
  /** Returns whether messages get through to a node, and back. */
  isReachable(node: NodeId): boolean;
  /**
   * Sends a poll to another node. Resolves to null if that node did not answer or could not serve
   * the poll, and soon after the poll or its answer was lost.
   */
  ask(to: NodeId, shard: ShardId, poll: Uint8Array, timeoutMs: number): Promise<Uint8Array | null>;
  /** Returns whether watches begin at the state of this node, because it is a cut-off reader. */
  standsAlone?(shard: ShardId): boolean;
  /** Resolves after `ms`, by default 100, or earlier if the shard gets a new leader. */
  pause(shard: ShardId, ms?: number): Promise<void>;
}

const pollCall = { kind: "watch", request: bytesForm, answer: bytesForm } as const;
/** Time after which the read of a page fails. The watch then repeats it. */
const pageTimeoutMs = 5000;
const pauseMs = 100;

/** Returns the age up to which a replica is current. It covers a usual election. */
export function currentMsOf(config: NodeCore["env"]["config"]): number {
  return Math.max(2000, 2 * config.electionTicks * config.tickMs);
}

/** Connects watches with the router, the replicas and the other nodes. */
export class NodeWatchReader implements WatchReader {
  readonly #core: NodeCore;
  readonly #lostPolls: Pick<LostPollDetector, "isUnresponsive">;
  readonly #layouts = new WeakMap<RoutingTable, KeyOwners>();

  constructor(core: NodeCore, lostPolls: Pick<LostPollDetector, "isUnresponsive">) {
    this.#lostPolls = lostPolls;
    this.#core = core;
  }

  get isReady(): boolean {
    return this.#core.router.hasTable;
  }

  layout(): KeyOwners {
    const { table, lastMove } = this.#core.router;
    let layout = this.#layouts.get(table);
    if (layout === undefined) {
      const { shards, lastMoves, ring } = table;
      layout = { shards, lastMoves, lastMove, shardOf: (key) => ring.shardOf(key) };
      this.#layouts.set(table, layout);
    }
    return layout;
  }

  shardOf(key: Uint8Array): ShardId {
    return this.#core.router.shardOf(key);
  }

  source(shard: ShardId): ChangeSource | null {
    const { localReads, replicas } = this.#core;
    return localReads.keepsUp(shard) ? replicas.machine(shard) : null;
  }

  isCurrent(shard: ShardId): boolean {
    const { localReads, replicas, env } = this.#core;
    const replica = replicas.multiRaft.replica(shard);
    return (
      replica !== null &&
      localReads.keepsUp(shard) &&
      replicas.multiRaft.freshness.ageMs(replica) <= currentMsOf(env.config)
    );
  }

  isLost(shard: ShardId): boolean {
    return this.#core.majorities.isLost(shard);
  }

  stallError(shard: ShardId): ServiceError {
    const detail = `this node gets no changes of shard ${shard}, from its leader or from another replica; continue on another node, or later`;
    return this.isReady
      ? (lossOf(shard, this.#core.majorities) ?? new ServiceError("no_leader", detail, { shard }))
      : notStarted();
  }

  async confirm(shard: ShardId): Promise<boolean> {
    const { localReads, env } = this.#core;
    const deadlineMs = env.clock() + currentMsOf(env.config);
    return (await unlessRefused(localReads.confirm(shard, deadlineMs))) ?? false;
  }

  standsAlone(shard: ShardId): boolean {
    const { env, meta, majorities } = this.#core;
    const isOwn = (node: NodeRecord): boolean => node.id === env.nodeId && isReader(node);
    return (
      majorities.isLost(shard) && this.source(shard) !== null && (meta.map?.nodes ?? []).some(isOwn)
    );
  }

  async scan(shard: ShardId, query: ScanQuery, reader: PageRequester): Promise<ScanPage | null> {
    const { signal, hold } = reader;
    const { router, env } = this.#core;
    const served = await unlessRefused(
      router.queryShard(
        shard,
        query,
        { type: this.standsAlone(shard) ? "stale" : "linearizable" },
        // The rights of the client were checked when the watch began.
        ownContext(env.clock() + pageTimeoutMs, { signal, hold }),
      ),
    );
    return served?.value.type === "scan" ? served.value : null;
  }

  members(shard: ShardId): readonly NodeId[] {
    const { router, env, replicas } = this.#core;
    // If the replica here gets no changes, the link to its leader is the likely reason.
    const leader = replicas.multiRaft.replica(shard)?.raft.leader;
    return (router.table.voters.get(shard) ?? [])
      .filter((member) => member !== env.nodeId)
      .sort((a, b) => Number(a === leader) - Number(b === leader));
  }

  isReachable(node: NodeId): boolean {
    return (
      this.#core.replicas.multiRaft.peers.isReachable(node) && !this.#lostPolls.isUnresponsive(node)
    );
  }

  ask(to: NodeId, shard: ShardId, poll: Uint8Array, timeoutMs: number): Promise<Uint8Array | null> {
    const { peers, router } = this.#core;
    return peers.ask(pollCall, to, poll, { shard, timeoutMs, epoch: router.table.epoch });
  }

  pause(shard: ShardId, ms = pauseMs): Promise<void> {
    return this.#core.leaders.changed(shard, ms);
  }
}

/**
 * Resolves to null if the request failed with an error for clients. A watch does not report such
 * errors, but tries again. Only lost keys are reported, because they never return.
 */
async function unlessRefused<T>(answer: Promise<T>): Promise<T | null> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof ServiceError && error.code !== "damaged") {
      return null;
    }
    throw error;
  }
}
