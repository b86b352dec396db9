import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import * as field from "../../../../storage/codec/fields.ts";
import { shardIdField } from "../../../../storage/commands/reconfiguration-codec.ts";
import { decodeFeedRow, type FeedRow } from "../../../../storage/feed/changes.ts";
import { pause } from "../../../base/runtime/timers.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import { formOf, type PeerCall } from "../../../routing/peer-calls.ts";

/** Asks for the state of a shard, and with `after` also for rows of its feed; see `Feed.rows`. */
interface FeedRequest {
  readonly shard: ShardId;
  readonly after: number | null;
  readonly from: number | null;
}

/** A data shard or a namespace, with all entries that were committed before the request. */
export interface FeedState {
  readonly revision: number;
  /** No change at or below this revision is still to come. */
  readonly closed: number;
  readonly lastMove: number;
  /** The feed has all changes above `gone`, and none above `newest`. */
  readonly gone: number;
  readonly newest: number;
  /** Number of the keys of a namespace. */
  readonly keys: number;
  readonly isLoading: boolean;
}

interface FeedPage extends FeedState {
  readonly rows: readonly Uint8Array[];
  /** The numbers of the next row to read, and of the next row that the shard will write. */
  readonly next: number;
  readonly end: number;
}

/** Says that a change cannot be read any more, so that a new chain must begin. */
export class Gap extends Error {
  override readonly name = "Gap";
  /** Whether the cluster has gone back to an earlier state, so that a new branch must begin. */
  readonly isFork: boolean;

  constructor(message: string, { isFork = false } = {}) {
    super(message);
    this.isFork = isFork;
  }
}

/** Returns the gap for a shard whose feed lacks changes. */
export function gapIn(shard: ShardId): Gap {
  return new Gap(
    `shard ${shard} no longer has all changes since the last segment. They have exceeded --backup-feed-bytes or the free disk space, continuous backup was off on its leader, or it has been restored or recovered`,
  );
}

const { bool, bytes, list, nullable, optional, struct, uint } = field;

const feedCall: PeerCall<FeedRequest, FeedPage | null> = {
  kind: "feed",
  request: formOf(struct<FeedRequest>({ shard: shardIdField, after: nullable, from: nullable })),
  answer: formOf(
    optional(
      struct<FeedPage>({
        ...{ revision: uint, closed: uint, lastMove: uint, gone: uint, newest: uint },
        ...{ keys: uint, isLoading: bool, rows: list(bytes), next: uint, end: uint },
      }),
    ),
  ),
};

const askMs = 2000;
/** Time for which a silent shard is asked again, so that an election does not fail the round. */
const giveUpMs = 4000;
const retryPauseMs = 100;

/** Reads the feeds of all shards, from a replica on this node or on another one. */
export class FeedSource {
  readonly #core: NodeCore;

  constructor(core: NodeCore) {
    this.#core = core;
    core.peers.serve(feedCall, (request) => this.#answer(request));
  }

  stateOf(shard: ShardId, signal: AbortSignal): Promise<FeedState> {
    return this.#page({ shard, after: null, from: null }, signal);
  }

  /** Yields the rows that may have changes above a revision. Throws a `Gap` if some are gone. */
  async *rows(
    shard: ShardId,
    after: number,
    signal: AbortSignal,
  ): AsyncGenerator<readonly FeedRow[]> {
    // Rows that are written from now on do not count, or a busy shard would never end.
    let from: number | null = null;
    let end = Infinity;
    while ((from ?? -1) < end) {
      const page = await this.#page({ shard, after, from }, signal);
      if (page.gone > after) {
        throw gapIn(shard);
      }
      from = page.next;
      end = Math.min(end, page.end);
      yield page.rows.map(decodeFeedRow);
    }
  }

  async #page(request: FeedRequest, signal: AbortSignal): Promise<FeedPage> {
    const { env, router, peers, replicas } = this.#core;
    const { shard } = request;
    const isUp = (node: NodeId): boolean =>
      node !== env.nodeId && replicas.multiRaft.peers.isReachable(node);
    for (const deadlineMs = env.clock() + giveUpMs; env.clock() < deadlineMs;) {
      signal.throwIfAborted();
      let page = await this.#answer(request);
      for (const node of (router.table.voters.get(shard) ?? []).filter(isUp)) {
        page ??= await peers.ask(feedCall, node, request, { shard, timeoutMs: askMs });
      }
      if (page !== null) {
        return page;
      }
      await pause(env.timers, retryPauseMs);
    }
    throw new Error(`shard ${shard} has no majority that answers, or is deleting many keys`);
  }

  async #answer({ shard, after, from }: FeedRequest): Promise<FeedPage | null> {
    const { env, localReads, replicas } = this.#core;
    const isCurrent =
      localReads.keepsUp(shard) &&
      (await localReads.confirm(shard, env.clock() + askMs).catch(() => false));
    const [data, namespace] = isCurrent ? [replicas.machine(shard), replicas.namespace(shard)] : [];
    const owesRemovals = after === null && (await data?.owesRemovals()) === true;
    const feed = (data ?? namespace)?.feed;
    // A segment must not end at a revision whose deletions are not all in the feed yet.
    if (feed === undefined || (after === null && namespace?.isBusy === true)) {
      return null;
    }
    const { revision = 0, keys = 0, isLoading = false } = namespace?.status ?? {};
    const { goneRevision: gone, next: end } = feed.head;
    // The final segment of a switchover must wait for these changes.
    const newest = owesRemovals ? Number.MAX_SAFE_INTEGER : feed.head.newest;
    return {
      ...{ revision: data?.revision ?? revision, closed: data?.closedRevision ?? revision },
      ...{ lastMove: data?.ownership.lastMove ?? 0, isLoading: data?.isLoading ?? isLoading },
      ...{ keys, gone, newest, end },
      ...(after === null ? { rows: [], next: end } : feed.rows(after, from)),
    };
  }
}
