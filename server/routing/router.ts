import { type FeatureLevel, hasFeature, lowestServedLevel } from "../../cluster/feature-level.ts";
import { jumpMin } from "../../cluster/jumps.ts";
import { metaShard, type ShardId } from "../../cluster/types.ts";
import type {
  BatchCommand,
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../storage/commands/commands.ts";
import { keysOf, mayGrow, waitsForKeys } from "../../storage/commands/command-table.ts";
import { outcomeOf } from "../../storage/commands/outcome-codec.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import type { GateCommand } from "../../storage/commands/closure.ts";
import { namesOfQuery } from "../../storage/machine/key-queries.ts";
import { passesGate } from "../../storage/machine/restore/shard-restore.ts";
import { notStarted, ServiceError } from "../base/api/errors.ts";
import { clusterClosed, restoreIncomplete } from "../base/api/restores.ts";
import type { Consistency, RequestContext, Served } from "../base/api/service.ts";
import {
  AttemptSender,
  type AttemptSenderOptions,
  type RoutedRequest,
  routedTo,
  retryAnywhere,
} from "./attempts.ts";
import { diskFull, keyMoving, mayPassAlone, snapshotExpired, tooMuchQueued } from "./failures.ts";
import { encodeForwardedQuery, takesAnyAge } from "./forwarded-query.ts";
import { decodeChoice } from "./free-keys.ts";
import type { LocalRead, LocalReads } from "./local-reads.ts";
import type { RequestWindow } from "./request-window.ts";
import { NamespaceRouter } from "./namespace-router.ts";
import { NearReads, type NearReadsOptions } from "./near-reads.ts";
import { type RoutingTable, RetryLoop } from "./retry-loop.ts";
import { encodeForKeys, RoutedWrite } from "./routed-write.ts";

/** The dependencies of the router. */
export interface RouterOptions extends Omit<AttemptSenderOptions, "epoch">, NearReadsOptions {
  readonly window: RequestWindow;
  readonly localReads: LocalReads;
  readonly meta: () => {
    isClosed(): boolean;
    isStillClosed(): Promise<boolean>;
    owedGate(): GateCommand | null;
  };
}

/**
 * Routes every operation to a replica that can serve it, on this node or on another one. While a
 * shard has no leader, its requests wait here until their deadline, so clients see a delay instead
 * of an error. A retry never applies a write twice, because every forwarded write has a request id
 * that the state machine recognises.
 */
export class Router {
  /** Routes the requests to namespaces. */
  readonly calls: NamespaceRouter;
  readonly #options: RouterOptions;
  readonly #attempts: AttemptSender;
  readonly #retries: RetryLoop;
  readonly #nearReads: NearReads;
  /** The table of the newest map, whatever its level. */
  #known: RoutingTable | null = null;
  /** The same table, unless its level is too low to serve. */
  #table: RoutingTable | null = null;
  #lastMove = 0;

  constructor(options: RouterOptions) {
    this.#options = options;
    // These two also carry the command that raises the level.
    const known = (): RoutingTable => this.#known ?? this.table;
    this.#attempts = new AttemptSender({ ...options, epoch: () => known().epoch });
    this.#retries = new RetryLoop(options, known);
    this.#nearReads = new NearReads(options, this.#attempts, () => this.table);
    this.calls = new NamespaceRouter({
      ...options,
      attempts: this.#attempts,
      retries: this.#retries,
    });
  }

  setTable(table: RoutingTable): void {
    this.#known = table;
    this.#table = table.featureLevel >= lowestServedLevel ? table : null;
    this.#options.majorities.follow(table.voters);
    const lastMove = Math.max(this.#lastMove, ...table.lastMoves.values());
    if (lastMove > this.#lastMove) {
      this.#lastMove = lastMove;
      this.#options.leaders.wakeAll();
    }
  }

  /** The id of the last arc move that this node knows, or 0. It changes whenever the ring does. */
  get lastMove(): number {
    return this.#lastMove;
  }

  /** Waits before a request that has failed with `key_moving` is divided among shards again. */
  pauseForMove(tries: number): Promise<void> {
    return this.#retries.pauseForMove(metaShard, tries);
  }

  /** The current routing table. Throws `starting` until this node has a map of a served level. */
  get table(): RoutingTable {
    if (this.#table === null) {
      throw notStarted();
    }
    return this.#table;
  }

  get hasTable(): boolean {
    return this.#table !== null;
  }

  /** Whether this node has a cluster map whose level must rise before the node can serve. */
  get awaitsLevel(): boolean {
    return this.#known !== this.#table;
  }

  get featureLevel(): FeatureLevel {
    return this.table.featureLevel;
  }

  shardOf(key: Uint8Array): ShardId {
    return this.table.ring.shardOf(key);
  }

  /** Returns the shards that can have keys with this prefix, in ascending order. */
  shardsOf(prefix: Uint8Array): readonly ShardId[] {
    const { ring, shards } = this.table;
    const shard = ring.shardOfPrefix(prefix);
    return shard === null ? shards : [shard];
  }

  /** Returns the position that this node's replica has applied, or 0 without a replica. */
  localPosition(shard: ShardId): number {
    return this.#options.localReads.position(shard);
  }

  /** Runs a command on the shard to which `routingKey` belongs. */
  execute(
    routingKey: Uint8Array,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    if (this.#table === null) {
      return Promise.reject(notStarted());
    }
    const shard = this.shardOf(routingKey);
    const routed = routedTo(shard, routingKey, context, waitsForKeys(command));
    if (command.type === "batch") {
      return this.#writeBatch(routed, command);
    }
    this.#options.work?.onKey(shard, routingKey);
    return this.#write(routed, command, idempotency);
  }

  /** Runs a batch. The metrics count each of its writes, unless they will be sent again. */
  async #writeBatch(routed: RoutedRequest, batch: BatchCommand): Promise<Served<CommandOutcome>> {
    const { clock, work } = this.#options;
    const startedMs = clock();
    const count = (resultAt: (at: number) => string): void => {
      const tookMs = clock() - startedMs;
      batch.writes.forEach(({ command }, at) => {
        work?.onKey(routed.shard, command.key);
        if (command.type === "put") {
          work?.onValue("put", command.value.length);
        }
        work?.onOperation(command.type, "linearizable", resultAt(at), tookMs);
      });
    };
    try {
      const served = await this.#write(routed, batch, null, null);
      const { result } = served.value;
      const outcomes = result.type === "batch" ? result.outcomes : [];
      count((at) => (outcomes[at]?.result ?? result).type);
      return served;
    } catch (error) {
      if (!mayPassAlone(error)) {
        count(() => codeOf(error));
      }
      throw error;
    }
  }

  executeShard(
    shard: ShardId,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null = null,
  ): Promise<Served<CommandOutcome>> {
    const routed = routedTo(shard, null, context, waitsForKeys(command));
    return this.#write(routed, command, idempotency);
  }

  async #write(
    routed: RoutedRequest,
    command: Command,
    idempotency: IdempotencyKey | null,
    work = this.#options.work,
  ): Promise<Served<CommandOutcome>> {
    const { clock } = this.#options;
    const startedMs = clock();
    const envelope = { level: this.table.featureLevel, idempotency, command };
    const write = new RoutedWrite(this.#options.window, envelope, encodeForKeys);
    let result = "internal";
    try {
      if (this.#options.majorities.isDiskLow(routed.shard) && mayGrow(command)) {
        throw diskFull(routed.shard);
      }
      if (command.type === "put") {
        work?.onValue("put", command.value.length);
      }
      for (;;) {
        // The shard may not be closed yet. Sending the gate along still lets it answer a retry.
        const gate = this.#options.meta().owedGate();
        if (gate !== null && !passesGate(command.type)) {
          await this.executeShard(routed.shard, gate, routed.context).catch(() => {
            throw clusterClosed();
          });
        }
        const { value, servedBy } = await this.#retries.run(routed, (leader) =>
          this.#attempts.write(routed, leader, write),
        );
        const outcome = outcomeOf(value);
        if (outcome.result.type === "stale_request") {
          if (routed.isUncertain) {
            throw this.#retries.outcomeUnknown(routed);
          }
          // Later requests have pushed this one out of the window, for example while it waited for
          // a key. No copy was applied, so it may be sent again with a new request id.
          write.close();
          if (clock() >= routed.context.deadlineMs) {
            throw tooMuchQueued(routed.shard);
          }
          continue;
        }
        if (outcome.result.type === "restoring") {
          throw restoreIncomplete();
        }
        if (outcome.result.type === "writes_closed") {
          throw clusterClosed();
        }
        if (outcome.result.type !== "key_locked" && outcome.result.type !== "moved") {
          result = outcome.result.type;
          const served = { value: outcome, shard: routed.shard, servedBy, stalenessMs: 0 };
          return this.#marked(routed.isUncertain ? { ...served, isResent: true } : served);
        }
        // The shard keeps this answer for all copies of the request, so a new request must follow.
        write.close();
        routed.isUncertain = false;
        if (outcome.result.type === "key_locked") {
          this.#retries.checkLockWait(routed, outcome.result.home);
        } else {
          await this.#followWrite(routed, command);
        }
      }
    } catch (error) {
      result = codeOf(error);
      throw error;
    } finally {
      write.close();
      work?.onOperation(command.type, "linearizable", result, clock() - startedMs);
    }
  }

  #followWrite(routed: RoutedRequest, command: Command): Promise<void> {
    this.#options.work?.onWrongMap();
    // A step of a transaction must not wait with its locks, and no write of a batch for another.
    if (routed.routingKey === null || command.type === "batch") {
      throw keyMoving(routed.shard);
    }
    return this.#retries.follow(routed, keysOf(command));
  }

  #marked<T>(served: Served<T>): Served<T> {
    return this.#lastMove === 0 ? served : { ...served, lastMove: this.#lastMove };
  }

  /** Runs an encoded command on the given shard. Used for changes of the cluster map. */
  async executeEncoded(
    shard: ShardId,
    bytes: Uint8Array,
    context: RequestContext,
    onLostAnswer?: () => void,
  ): Promise<Uint8Array> {
    const routed = routedTo(shard, null, context);
    const { value } = await this.#retries.run(routed, (leader) =>
      this.#attempts.writeBytes(routed, leader, bytes),
    );
    if (routed.isUncertain) {
      onLostAnswer?.();
    }
    return value.encode();
  }

  query(
    routingKey: Uint8Array,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    const shard = this.shardOf(routingKey);
    this.#options.work?.onKey(shard, routingKey);
    return this.#read(routedTo(shard, routingKey, context), query, consistency);
  }

  queryShard(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    return this.#read(routedTo(shard, null, context), query, consistency);
  }

  async #read(
    routed: RoutedRequest,
    query: Query,
    consistency: Consistency,
  ): Promise<Served<QueryResult>> {
    const { context } = routed;
    const { clock, work, nodeId, meta } = this.#options;
    const startedMs = clock();
    let result = "ok";
    const isAhead = consistency.type === "session" && this.#isAhead(consistency.revisions);
    try {
      for (let needed = isAhead ? linearizable : consistency; ;) {
        const { shard } = routed;
        const readFromMs = clock();
        const reading = this.#readHere(shard, query, needed, context);
        const local = await reading;
        if (reading !== null) {
          context.timings.add("read", readFromMs, clock());
        }
        const served =
          local === null
            ? await this.#readAnywhere(routed, this.#forPeers(query), needed)
            : { value: local.value, shard, servedBy: nodeId, stalenessMs: local.stalenessMs };
        // The shard decides. This node adds what it knows, because a replica may lag behind that.
        const isOfClosed = served.stalenessMs === Infinity;
        if (
          (isOfClosed || meta().isClosed()) &&
          needsOpenCluster(query, consistency, context) &&
          (isOfClosed || (await meta().isStillClosed()))
        ) {
          throw clusterClosed();
        }
        if (served.value.type === "expired") {
          throw snapshotExpired(`shard ${served.shard} has changed too much, or has restarted,`);
        }
        const lead = this.#leadOf(served.shard, served.value.lastMove);
        if (fits(served.value, lead, needed)) {
          return this.#marked(served);
        }
        if (lead < 0 && needed.type !== "linearizable") {
          needed = linearizable;
        } else {
          work?.onWrongMap();
          await this.#retries.follow(routed, namesOfQuery(query));
        }
      }
    } catch (error) {
      result = codeOf(error);
      throw error;
    } finally {
      work?.onOperation(query.type, consistency.type, result, clock() - startedMs);
    }
  }

  /**
   * Returns whether a session may have written to a shard that this node does not send it to: after
   * an arc move, or in a cluster that has taken over. Its revisions have then jumped.
   */
  #isAhead(revisions: ReadonlyMap<ShardId, number>): boolean {
    const highest = this.#options.multiRaft.floor + jumpMin / 2;
    return (
      (revisions.get(metaShard) ?? 0) > this.#lastMove ||
      [...revisions.values()].some((revision) => revision > highest)
    );
  }

  /** Returns a number above 0 if a replica knows a later move than the map, below 0 if it lags. */
  #leadOf(shard: ShardId, lastMove = 0): number {
    return lastMove - (this.table.lastMoves.get(shard) ?? 0);
  }

  #forPeers(query: Query): Query {
    const isKnown = query.type !== "scan" || hasFeature(this.featureLevel, "unchanged_scans");
    return isKnown ? query : { ...query, since: undefined };
  }

  /** Serves a read that the replica on this node could not serve. */
  async #readAnywhere(
    routed: RoutedRequest,
    query: Query,
    consistency: Consistency,
  ): Promise<Served<QueryResult>> {
    const { nodeId, localReads, majorities } = this.#options;
    // If the local replica is behind, only the leader is sure to have a newer state.
    const asking = localReads.hosts(routed.shard)
      ? null
      : this.#nearReads.read(routed, query, consistency);
    const near = asking === null ? null : await asking;
    if (near !== null) {
      return { ...near.value, shard: routed.shard, servedBy: near.servedBy };
    }
    routed.needsMajority = !(takesAnyAge(consistency) && majorities.isLost(routed.shard));
    const { value, servedBy } = await this.#retries.run(routed, async (target) => {
      const { shard, context } = routed;
      if (target !== nodeId) {
        const payload = encodeForwardedQuery(query, consistency, shard);
        return this.#attempts.read(routed, target, payload);
      }
      // This node has become the leader since the first local read.
      const own = await this.#readHere(shard, query, consistency, context);
      return own === null ? retryAnywhere : { type: "done", value: own, servedBy: nodeId };
    });
    return { ...value, shard: routed.shard, servedBy };
  }

  /** Returns up to `count` next keys of a queue, chosen by the leader of the shard. */
  async chooseKeys(
    shard: ShardId,
    { prefix, count }: { readonly prefix: Uint8Array; readonly count: number },
    context: RequestContext,
    onUnsettled?: () => void,
  ): Promise<readonly Uint8Array[]> {
    const routed = routedTo(shard, null, context);
    for (;;) {
      const { value } = await this.#retries.run(routed, (leader) =>
        this.#attempts.chooseKeys(routed, leader, prefix, count),
      );
      const { keys, lastMove, isUnsettled } = decodeChoice(value);
      if (isUnsettled) {
        onUnsettled?.();
      }
      if (keys.length > 0 || this.#leadOf(shard, lastMove) === 0) {
        return keys;
      }
      await this.#retries.follow(routed, []);
    }
  }

  /** Reads from the replica on this node. Returns null when the replica cannot serve the read. */
  #readHere(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<LocalRead | null> | null {
    const { localReads } = this.#options;
    const isHere = localReads.hosts(shard) || localReads.isLastResort(shard, consistency);
    return isHere ? localReads.read(shard, query, consistency, context) : null;
  }
}

const linearizable: Consistency = { type: "linearizable" };

/** Returns whether a read promises more than a closed cluster can know. Chunks never change. */
function needsOpenCluster(
  query: Query,
  consistency: Consistency,
  context: RequestContext,
): boolean {
  return !takesAnyAge(consistency) && query.type !== "chunk" && context.allowsClosed !== true;
}

/** Returns whether an answer is valid although the replica's arcs may differ from the map's. */
function fits(
  { type, lastMove = 0 }: QueryResult,
  lead: number,
  consistency: Consistency,
): boolean {
  // The ranges of all shards must add up to the circle. A session may have seen a later owner.
  const isRange = type === "scan" || type === "locks";
  // A replica that has not applied its first move answers for every key, even for the new ones.
  const needsMove =
    consistency.type === "session" || (consistency.type === "stale" && lastMove === 0);
  return type !== "moved" && (isRange ? lead === 0 : lead >= 0 || !needsMove);
}

function codeOf(error: unknown): string {
  return error instanceof ServiceError ? error.code : "internal";
}
