import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { Ring } from "../../cluster/sharding/ring.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type {
  BatchCommand,
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../storage/commands/commands.ts";
import { mayGrow } from "../../storage/commands/command-table.ts";
import { outcomeOf } from "../../storage/commands/outcome-codec.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import { notStarted, ServiceError } from "../api/errors.ts";
import { restoreIncomplete } from "../api/restores.ts";
import type { Consistency, RequestContext, Served } from "../api/service.ts";
import {
  type Attempt,
  Attempts,
  type AttemptsOptions,
  type Journey,
  retryAnywhere,
  spend,
} from "./attempts.ts";
import {
  diskFull,
  keyLocked,
  mayPassAlone,
  noLeader,
  noMajority,
  outcomeUnknown,
  shuttingDown,
  tooMuchQueued,
} from "./failures.ts";
import { encodeForwardedQuery } from "./forwarded-query.ts";
import { decodeChoice } from "./free-keys.ts";
import { waitsForKeys } from "./key-queues.ts";
import type { LocalRead, LocalReads } from "./local-reads.ts";
import type { RequestWindow } from "./request-window.ts";
import { Write } from "./write.ts";

/**
 * The data of the current cluster map that the router needs. Each new map replaces the whole table.
 */
export interface RoutingTable {
  readonly epoch: number;
  /** The feature level of the cluster. Every shard applies commands of this level. */
  readonly featureLevel: FeatureLevel;
  readonly ring: Ring;
  /** The ids of all data shards in ascending order. */
  readonly shards: readonly ShardId[];
  /**
   * The nodes with a replica of each shard. The router asks them when it does not know the leader.
   */
  readonly members: ReadonlyMap<ShardId, readonly NodeId[]>;
  readonly voters: ReadonlyMap<ShardId, readonly NodeId[]>;
}

/** The dependencies of the router. */
export interface RouterOptions extends Omit<AttemptsOptions, "epoch"> {
  readonly window: RequestWindow;
  readonly localReads: LocalReads;
  /** Whether a node is connected and not silent. */
  readonly isReachable: (peer: NodeId) => boolean;
}

/** Maximum time to wait for a new leader before the next attempt. */
const retryWaitMs = 40;
/** Time that a request must have left to wait for a locked key once more. */
const lockRetryMs = 1000;

/**
 * Routes every operation to a replica that can serve it, on this node or on another one. While a
 * shard has no leader, its requests wait here until their deadline, so clients see a delay instead
 * of an error. A retry never applies a write twice, because every forwarded write has a request id
 * that the state machine recognises.
 */
export class Router {
  readonly #options: RouterOptions;
  readonly #attempts: Attempts;
  #table: RoutingTable | null = null;
  #next = 0;

  constructor(options: RouterOptions) {
    this.#options = options;
    this.#attempts = new Attempts({ ...options, epoch: () => this.table.epoch });
  }

  setTable(table: RoutingTable): void {
    this.#table = table;
    this.#options.majorities.follow(table.voters);
  }

  /** The current routing table. Throws `starting` if this node has no cluster map yet. */
  get table(): RoutingTable {
    if (this.#table === null) {
      throw notStarted();
    }
    return this.#table;
  }

  get hasTable(): boolean {
    return this.#table !== null;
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
    const journey = journeyTo(shard, routingKey, context, waitsForKeys(command));
    if (command.type === "batch") {
      return this.#writeBatch(journey, command);
    }
    this.#options.work?.onKey(shard, routingKey);
    return this.#write(journey, command, idempotency);
  }

  /** Runs a batch. The metrics count each of its writes, unless they will be sent again. */
  async #writeBatch(journey: Journey, batch: BatchCommand): Promise<Served<CommandOutcome>> {
    const { clock, work } = this.#options;
    const startedMs = clock();
    const count = (resultAt: (at: number) => string): void => {
      const tookMs = clock() - startedMs;
      batch.writes.forEach(({ command }, at) => {
        work?.onKey(journey.shard, command.key);
        if (command.type === "put") {
          work?.onValue("put", command.value.length);
        }
        work?.onOperation(command.type, "linearizable", resultAt(at), tookMs);
      });
    };
    try {
      const served = await this.#write(journey, batch, null, null);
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

  /** Runs a command on the given shard. */
  executeShard(
    shard: ShardId,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null = null,
  ): Promise<Served<CommandOutcome>> {
    const journey = journeyTo(shard, null, context, waitsForKeys(command));
    return this.#write(journey, command, idempotency);
  }

  async #write(
    journey: Journey,
    command: Command,
    idempotency: IdempotencyKey | null,
    work = this.#options.work,
  ): Promise<Served<CommandOutcome>> {
    const { clock } = this.#options;
    const startedMs = clock();
    const write = new Write(this.#options.window, {
      level: this.table.featureLevel,
      idempotency,
      command,
    });
    let result = "internal";
    if (this.#options.majorities.isDiskLow(journey.shard) && mayGrow(command)) {
      throw diskFull(journey.shard);
    }
    if (command.type === "put") {
      work?.onValue("put", command.value.length);
    }
    try {
      for (;;) {
        const { value, servedBy } = await this.#travel(journey, (leader) => {
          if (command.type === "batch" && this.#isScattered(journey, command)) {
            throw tooMuchQueued(journey.shard);
          }
          return this.#attempts.write(journey, leader, write);
        });
        const outcome = outcomeOf(value);
        if (outcome.result.type === "stale_request") {
          if (journey.isUncertain) {
            throw this.#outcomeUnknown(journey);
          }
          // Later requests have pushed this one out of the window, for example while it waited for
          // a key. No copy was applied, so it may be sent again with a new request id.
          write.close();
          if (clock() >= journey.context.deadlineMs) {
            throw tooMuchQueued(journey.shard);
          }
          continue;
        }
        if (outcome.result.type === "restoring") {
          throw restoreIncomplete();
        }
        if (outcome.result.type !== "key_locked") {
          result = outcome.result.type;
          return { value: outcome, shard: journey.shard, servedBy, stalenessMs: 0 };
        }
        // The shard keeps this answer for all copies of the request, so a new request must follow.
        write.close();
        journey.isUncertain = false;
        this.#checkPatience(journey, outcome.result.home);
      }
    } catch (error) {
      result = codeOf(error);
      throw error;
    } finally {
      write.close();
      work?.onOperation(command.type, "linearizable", result, clock() - startedMs);
    }
  }

  /** Returns whether keys of a batch have moved to another shard while it waited. */
  #isScattered({ shard, isUncertain }: Journey, { writes }: BatchCommand): boolean {
    return !isUncertain && writes.some(({ command }) => this.shardOf(command.key) !== shard);
  }

  /** Runs an encoded command on the given shard. Used for changes of the cluster map. */
  async executeEncoded(
    shard: ShardId,
    bytes: Uint8Array,
    context: RequestContext,
  ): Promise<Uint8Array> {
    const journey = journeyTo(shard, null, context);
    const { value } = await this.#travel(journey, (leader) =>
      this.#attempts.writeBytes(journey, leader, bytes),
    );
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
    return this.#read(journeyTo(shard, routingKey, context), query, consistency);
  }

  queryShard(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    return this.#read(journeyTo(shard, null, context), query, consistency);
  }

  async #read(
    journey: Journey,
    query: Query,
    consistency: Consistency,
  ): Promise<Served<QueryResult>> {
    const { shard, context } = journey;
    const { clock, work, nodeId } = this.#options;
    const startedMs = clock();
    let result = "ok";
    try {
      const reading = this.#readHere(shard, query, consistency, context);
      const local = await reading;
      if (reading !== null) {
        spend(context, "read", clock() - startedMs);
      }
      return local === null
        ? await this.#readAnywhere(journey, query, consistency)
        : { value: local.value, shard, servedBy: nodeId, stalenessMs: local.stalenessMs };
    } catch (error) {
      result = codeOf(error);
      throw error;
    } finally {
      work?.onOperation(query.type, consistency.type, result, clock() - startedMs);
    }
  }

  /** Serves a read that the replica on this node could not serve. */
  async #readAnywhere(
    journey: Journey,
    query: Query,
    consistency: Consistency,
  ): Promise<Served<QueryResult>> {
    const { nodeId } = this.#options;
    const { value, servedBy } = await this.#travel(journey, async (target) => {
      const { shard, context } = journey;
      if (target !== nodeId) {
        const payload = encodeForwardedQuery(query, consistency, shard);
        return this.#attempts.read(journey, target, payload);
      }
      // This node has become the leader since the first local read.
      const own = await this.#readHere(shard, query, consistency, context);
      return own === null ? retryAnywhere : { type: "done", value: own, servedBy: nodeId };
    });
    return { ...value, shard: journey.shard, servedBy };
  }

  /** Returns the next key of a queue, chosen by the leader of the shard. Null: no key is free. */
  async chooseKey(
    shard: ShardId,
    prefix: Uint8Array,
    context: RequestContext,
  ): Promise<Uint8Array | null> {
    const journey = journeyTo(shard, null, context);
    const { value } = await this.#travel(journey, (leader) =>
      this.#attempts.chooseKey(journey, leader, prefix),
    );
    return decodeChoice(value);
  }

  /** Reads from the replica on this node. Returns null when the replica cannot serve the read. */
  #readHere(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<LocalRead | null> | null {
    const { localReads } = this.#options;
    return localReads.hosts(shard) ? localReads.read(shard, query, consistency, context) : null;
  }

  /**
   * Repeats `attempt` until it succeeds. Throws when the deadline has passed, or earlier when no
   * leader can be expected.
   *
   * Each attempt goes to the shard that has the key now. But after an attempt with an unknown
   * outcome, the request stays with its shard: only that shard can recognise the retry.
   */
  async #travel<T>(
    journey: Journey,
    attempt: (target: NodeId) => Promise<Attempt<T>> | Attempt<T>,
  ): Promise<{ value: T; servedBy: NodeId }> {
    const { context, routingKey } = journey;
    for (let isRetry = false; ; isRetry = true) {
      if (isRetry && routingKey !== null && !journey.isUncertain) {
        journey.shard = this.shardOf(routingKey);
      }
      const { shard } = journey;
      const target = this.#target(shard);
      const result: Attempt<T> =
        target === null ? { type: "retry", leader: null } : await attempt(target);
      if (result.type === "done") {
        return result;
      }
      const { leaders, clock, majorities } = this.#options;
      if (result.type === "locked") {
        this.#checkPatience(journey, result.home);
      } else if (result.type === "uncertain") {
        journey.isUncertain = true;
      } else if (result.leader !== null && result.leader !== target) {
        leaders.suggest(shard, result.leader);
        if (this.#isReachable(result.leader)) {
          continue;
        }
      } else if (target !== null && target === leaders.leader(shard) && !this.#hears(shard)) {
        // The node in the table did not act as leader. This node has no replica that would report
        // the new leader, so remove the entry and ask another member next.
        leaders.doubt(shard);
      }
      const leftMs = context.deadlineMs - clock();
      const isOver = leftMs <= 0 || context.signal?.aborted === true;
      if (isOver || majorities.isLost(shard) || this.#isHopeless(shard)) {
        throw this.#unanswered(journey);
      }
      const waitedFromMs = clock();
      await leaders.changed(shard, Math.min(retryWaitMs, leftMs));
      spend(context, "route", clock() - waitedFromMs);
    }
  }

  /** Throws unless a request that has met a locked key should be sent again. */
  #checkPatience(journey: Journey, home: ShardId | null): void {
    const { majorities, clock } = this.#options;
    const { shard, waits, context, isUncertain } = journey;
    const missing = home === null ? [] : majorities.missing(home);
    const isOver = context.deadlineMs - clock() < lockRetryMs || context.signal?.aborted === true;
    if (!waits || isOver || missing.length > 0) {
      throw isUncertain ? this.#outcomeUnknown(journey) : keyLocked(shard, home, missing);
    }
  }

  /**
   * Returns the node to which the next attempt goes: the leader if it is known and reachable.
   * Otherwise returns null if a replica on this node will report the new leader. If there is no
   * such replica, returns the members of the shard in turn, because each of them may know the
   * leader.
   */
  #target(shard: ShardId): NodeId | null {
    const { leaders, isReachable, multiRaft, majorities } = this.#options;
    const leader = leaders.leader(shard);
    if (leader !== null && this.#isReachable(leader)) {
      return leader;
    }
    if (this.#hears(shard)) {
      // Ask the replica, because the table may lack its leader: the replica reports a leader only
      // once, and the entry may have been removed while the replica did not take part yet.
      const followed = multiRaft.replica(shard)?.raft.leader ?? null;
      return followed !== null && this.#isReachable(followed) ? followed : null;
    }
    const empty = majorities.empty(shard);
    const members = (this.table.members.get(shard) ?? []).filter(
      (id) => isReachable(id) && !empty.includes(id),
    );
    this.#next += 1;
    return members[this.#next % Math.max(1, members.length)] ?? null;
  }

  #isReachable(node: NodeId): boolean {
    return node === this.#options.nodeId || this.#options.isReachable(node);
  }

  /**
   * Returns whether the shard will get no leader before this node has stopped. This is the case
   * when this node and all members of the shard are stopping, and this node has no working replica.
   */
  #isHopeless(shard: ShardId): boolean {
    const members = this.table.members.get(shard) ?? [];
    return !this.#hears(shard) && this.#options.multiRaft.areAllLeaving(members);
  }

  /**
   * Returns whether this node has a working replica of the shard, which reports every new leader.
   */
  #hears(shard: ShardId): boolean {
    return this.#options.multiRaft.replica(shard)?.takesPart ?? false;
  }

  /** Returns the error for a request that the shard did not answer in time. */
  #unanswered({ shard, isUncertain }: Journey): ServiceError {
    const { leaders, majorities } = this.#options;
    const leader = leaders.leader(shard);
    if (isUncertain) {
      return outcomeUnknown(shard, leader);
    }
    if (majorities.isLost(shard)) {
      return noMajority(shard, majorities);
    }
    return this.#isHopeless(shard) ? shuttingDown(shard) : noLeader(shard, leader);
  }

  #outcomeUnknown({ shard }: Journey): ServiceError {
    return outcomeUnknown(shard, this.#options.leaders.leader(shard));
  }
}

function journeyTo(
  shard: ShardId,
  routingKey: Uint8Array | null,
  context: RequestContext,
  waits = true,
): Journey {
  return { shard, routingKey, context, isUncertain: false, waits };
}

function codeOf(error: unknown): string {
  return error instanceof ServiceError ? error.code : "internal";
}
