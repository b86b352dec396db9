import { hasFeature } from "../../../cluster/feature-level.ts";
import type { Revision, ShardId } from "../../../cluster/types.ts";
import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import type { Query, QueryResultOf } from "../../../storage/commands/queries.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { type ErrorCode, ServiceError, upgradePending } from "../../base/api/errors.ts";
import { mayCreateLongKey, requireStored } from "./long-keys.ts";
import type {
  Consistency,
  KeySelector,
  LockRequest,
  Served,
  WaitSignals,
  WatchRequest,
  WatchStream,
} from "../../base/api/service.ts";
import type { Budget } from "../../base/budget/budget.ts";
import type { Usage } from "../../base/budget/usage.ts";
import { snapshotExpired } from "../../routing/failures.ts";
import { combine } from "../watch/filter.ts";
import { clusterTagLength, type IdIssuer } from "../watch/positions.ts";
import type { StreamRelay } from "../watch/relay.ts";
import { CallLimits, type AdmissionLimits } from "./call-limits.ts";
import { Batch, type BatchAnswer, type BatchRequest } from "./batch.ts";
import type { Call, ListenerParts } from "./call.ts";
import { choicesOf, type KeyedChoices } from "./choices.ts";
import { type CountPage, countKeys, countListed } from "./count.ts";
import {
  type DeletePrefixResult,
  deletePrefix,
  type DeletePrefixRequest,
} from "./delete-prefix.ts";
import { checkDeletion, DeletionLog, type DeletionLogOptions } from "./deletion-log.ts";
import { WriteCoalescer } from "./write-coalescer.ts";
import { Gatekeeper, type GatekeeperOptions } from "./gatekeeper.ts";
import { KeyedRequest } from "./keyed-request.ts";
import { checkedKey, checkLockValue, checkSizes, type SizeLimits, isLongKey } from "./limits.ts";
import { Listing, rangeOf, type ScanRequest } from "./listing.ts";
import {
  acquired,
  type HeldLock,
  listLocks,
  type LockListRequest,
  type LockPage,
} from "./locks.ts";
import { waitForKey, type WaitRequest } from "./long-poll.ts";
import { commandOf, type CommandRequest } from "./operations.ts";
import { RightsMonitor } from "./rights-monitor.ts";
import { type CommandAnswer, successOf } from "./results.ts";
import type { LargeValues } from "./large-values.ts";
import { type MomentRouter, Moments } from "./moments.ts";
import { type PageRouter, Pages } from "./pages.ts";

/** The parts of a node that the keyspace uses. */
export interface KeyspaceOptions extends Omit<GatekeeperOptions, "rightsMonitor"> {
  readonly router: GatekeeperOptions["router"] & MomentRouter & PageRouter;
  readonly limits: SizeLimits & AdmissionLimits;
  readonly budget: Budget;
  readonly usage?: Usage;
  /** Builds the part that transfers large values. */
  readonly large: (gatekeeper: Gatekeeper) => LargeValues;
  /** Returns the HTTP address of the leader of a shard, or null if it is not known. */
  readonly leaderAddress: (shard: ShardId) => string | null;
  /** Returns the id of the cluster, or null while this node has no map. */
  readonly clusterId: () => string | null;
  readonly ids: IdIssuer;
  readonly relay: StreamRelay;
  /** Called for each request that is refused because the node has reached a limit. */
  readonly onRefused: (code: ErrorCode) => void;
  readonly onEvent?: DeletionLogOptions["onEvent"];
}

/** A query that reads from one shard, because it names one key or keys with one `{tag}`. */
export type KeyQuery = Extract<Query, { type: "get" | "get_many" | "lock" }>;

/** The keys of a watch, and its start. Without selectors, it watches all keys. */
export type KeysWatch = Omit<WatchRequest, "filter" | "part" | "failsIfStalled"> & {
  readonly selectors: readonly KeySelector[];
};

type SnapshotRequest = ScanRequest & { readonly tag?: string };

/** Maximum number of keys and prefixes of one watch. Every change is compared with all of them. */
const selectorsMax = 100;
/** Estimated memory of a watch, of each of its keys and prefixes, and of each of its shards. */
const bytesOf = { watch: 6 * 1024, selector: 256, shard: 320 };

/**
 * The only entrance to keys and locks, for every protocol. It checks sizes, shards and rights, and
 * finds the shards itself. Its methods throw a `ServiceError`, which says whether the operation may
 * have been applied.
 */
export class Keyspace {
  readonly limits: SizeLimits;
  /** Counts and limits the calls of all protocols together. */
  readonly callLimits: CallLimits;
  /** Ends open calls whose clients have lost their rights. */
  readonly rightsMonitor: RightsMonitor;
  readonly deletions: DeletionLog;
  /** Uploads and downloads values that are too large for one command. */
  readonly large: LargeValues;
  /** Checks and records the operations of namespaces and queues. */
  readonly checks: Pick<Gatekeeper, "map" | "readiness" | "checker" | "check">;
  /** Recognises watch ids that were issued before a data directory was replaced by an old copy. */
  readonly ids: IdIssuer;
  /** Finds the streams of watches, on this node and on others. */
  readonly relay: StreamRelay;
  readonly #options: KeyspaceOptions;
  readonly #gatekeeper: Gatekeeper;
  readonly #moments: Moments;
  readonly #pages: Pages;

  constructor(options: KeyspaceOptions) {
    this.limits = options.limits;
    this.ids = options.ids;
    this.relay = options.relay;
    this.#options = options;
    this.callLimits = new CallLimits(options.limits, options.budget, options.onRefused);
    this.rightsMonitor = new RightsMonitor(options.access, options.timers);
    this.#gatekeeper = new Gatekeeper({ ...options, rightsMonitor: this.rightsMonitor });
    this.checks = this.#gatekeeper;
    this.large = options.large(this.#gatekeeper);
    this.deletions = new DeletionLog({ onEvent: () => {}, ...options });
    this.#moments = new Moments(options.router);
    this.#pages = new Pages(options.router, this.#moments, options.clock);
  }

  /** Names the history to which the positions of a new watch belong; see `encodePositions`. */
  get lineage(): string {
    const mark = this.#options.restore();
    // A restore may end while the watch starts. No earlier position must count then.
    return isRestoring(mark) ? "0" : (mark?.lineage ?? "");
  }

  /** A short form of the cluster's id, or null while this node has no map. */
  get clusterTag(): string | null {
    return this.#options.clusterId()?.slice(0, clusterTagLength) ?? null;
  }

  /** Returns the options for the calls of one listener; see `ListenerParts`. */
  listener(timeoutMs: number, closing: AbortSignal): ListenerParts {
    const { callLimits } = this;
    const { usage, clock, timers } = this.#options;
    return { callLimits, usage, clock, timers, timeoutMs, closing };
  }

  /** Returns the HTTP address of the node that leads the shard of a key, or null if unknown. */
  leaderAddressOf(key: Uint8Array): string | null {
    return this.#options.leaderAddress(this.#gatekeeper.map.shardOf(checkedKey(key, this.limits)));
  }

  /**
   * Runs one command atomically. It is applied only once, even when the node has to send it again.
   * Throws if the shard refuses it, for example because its condition does not hold.
   */
  async execute<Request extends CommandRequest>(
    request: Request,
    call: Call,
    idempotency: IdempotencyKey | null = null,
  ): Promise<CommandAnswer<Request["type"]>> {
    const long = checkSizes(request, this.limits);
    if (long.length > 0 && (idempotency === null || mayCreateLongKey(request, this.limits))) {
      await requireStored(this.#gatekeeper, long, this.limits, call);
    }
    this.#gatekeeper.bulk.small();
    if (request.type === "transaction") {
      call.meter?.countTransaction(request);
    }
    const command = commandOf(request, this.limits.valueBytesMax);
    const served = await this.#gatekeeper.execute(command, call.context(), idempotency);
    return successOf<Request["type"]>(request.type, call.saw(served), this.limits.valueBytesMax);
  }

  /** Returns null without an Idempotency-Key. */
  keyed(idempotency: IdempotencyKey | null, call: Call): KeyedRequest | null {
    return idempotency && new KeyedRequest(this.#gatekeeper, idempotency, call);
  }

  /** Begins to gather the writes of several calls; see `WriteCoalescer`. */
  coalescer(): WriteCoalescer {
    return new WriteCoalescer(this.#gatekeeper, this.limits);
  }

  /** Lets the shard of `key` forget the answer that it keeps for an idempotency key. */
  async acknowledge(key: Uint8Array, idempotencyKey: string, call: Call): Promise<void> {
    checkedKey(key, this.limits);
    await this.execute({ type: "acknowledge", key, idempotencyKey }, call);
  }

  /** Runs one read with the requested consistency. Throws at once if no key can have this name. */
  query<Type extends KeyQuery["type"]>(
    query: KeyQuery & { readonly type: Type },
    consistency: Consistency,
    call: Call,
  ): Promise<Served<QueryResultOf<Type>>> {
    this.#gatekeeper.bulk.small();
    const keys = namesOf(query);
    const read = () => this.#gatekeeper.query<Type>(keys, query, consistency, call.context());
    const long = keys.filter((key) => isLongKey(key, this.limits));
    const served =
      long.length === 0
        ? read()
        : requireStored(this.#gatekeeper, long, this.limits, call, consistency).then(read);
    return served.then((answer) => call.saw(answer));
  }

  /** Reads a key, and waits until the result is the awaited one or the wait is over. */
  async waitFor(request: WaitRequest, call: Call): Promise<Served<QueryResultOf<"get">>> {
    if (isLongKey(request.key, this.limits)) {
      await requireStored(this.#gatekeeper, [request.key], this.limits, call);
    }
    return waitForKey(this.#gatekeeper, request, call);
  }

  /**
   * Lets `read` take the first results of a range, which show one moment; see `Pages`. It may be
   * called several times, and only its last result counts.
   */
  async page<Page>(
    request: ScanRequest,
    call: Call,
    read: (listing: Listing) => Promise<Page>,
  ): Promise<Page> {
    await this.#gatekeeper.readiness.wait(call.context());
    const range = { ...request, ...rangeOf(request.prefix, request.start, request.end) };
    let last: Listing | null = null;
    return this.#pages.read(range, call, async (each) => {
      last?.release();
      last = await this.scan(each, call);
      return read(last);
    });
  }

  /** Begins to list a range of keys in byte order. Each key may be of another moment. */
  async scan(request: ScanRequest, call: Call): Promise<Listing> {
    await this.#gatekeeper.readiness.wait(call.context());
    const limit = Math.min(request.limit, this.limits.pageItemsMax);
    const bytesMax = Math.min(request.bytesMax, this.limits.pageBytesMax);
    return new Listing(this.#gatekeeper, { ...request, limit, bytesMax }, call);
  }

  /**
   * Like `scan`, but all keys are as they were at one moment: that of the request, or now.
   * `tag` is the `clusterTag` of the request's moment, if it is known.
   */
  async snapshot(request: SnapshotRequest, call: Call): Promise<Listing> {
    return this.scan(await this.atMoment(request, call), call);
  }

  /** Counts the first keys of a range at one moment: that of the request, or now. */
  async count(request: ScanRequest, call: Call): Promise<CountPage> {
    await this.#gatekeeper.readiness.wait(call.context());
    if (request.delimiter === null && request.partial === undefined) {
      const range = { ...request, ...rangeOf(request.prefix, request.start, request.end) };
      return this.#pages.read(range, call, (each) => countKeys(this.#gatekeeper, each, call));
    }
    const limit = Math.min(request.limit, this.limits.pageItemsMax);
    return this.page({ ...request, keysOnly: true }, call, (each) => countListed(each, limit));
  }

  /** Like `count`, with `sizes`. It also counts the keys in folders, and is never partial. */
  async sizes(request: ScanRequest, call: Call): Promise<CountPage> {
    await this.#gatekeeper.readiness.wait(call.context());
    if (!hasFeature(this.#gatekeeper.map.featureLevel, "sizes")) {
      throw upgradePending("a count of sizes");
    }
    const sizesBy = request.delimiter ?? new Uint8Array(0);
    const range = { ...request, ...rangeOf(request.prefix, request.start, request.end), sizesBy };
    return this.#pages.read(range, call, (each) => countKeys(this.#gatekeeper, each, call));
  }

  /** Returns the request with a moment: its own, or now. */
  async atMoment(request: SnapshotRequest, call: Call): Promise<ScanRequest> {
    const context = call.context();
    await this.#gatekeeper.readiness.wait(context);
    await this.#gatekeeper.checkQuery({ ...request, type: "scan" }, context);
    if (request.tag !== undefined && request.tag !== this.clusterTag) {
      throw snapshotExpired("the cluster has been replaced");
    }
    const range = rangeOf(request.prefix, request.start, request.end);
    const moment = request.moment ?? (await this.#moments.now(range, context));
    return { ...request, moment };
  }

  /** Runs independent operations; see `Batch`. */
  async batch(request: BatchRequest, call: Call): Promise<BatchAnswer> {
    const { operations, deletion } = request;
    if (deletion !== undefined) {
      checkDeletion(operations, deletion);
    }
    call.meter?.countOperations(Math.max(0, operations.length - 1));
    const answer = await new Batch(this.#gatekeeper, this.limits, request, call).run();
    if (deletion !== undefined) {
      this.deletions.addBatch(call, deletion, answer);
    }
    return answer;
  }

  async deletePrefix(request: DeletePrefixRequest, call: Call): Promise<DeletePrefixResult> {
    const limit = Math.min(request.limit, this.limits.pageItemsMax);
    const { prefix } = request;
    // Count each step, because a later step may fail after keys are gone.
    const onDeleted = (count: number, isExact: boolean): void => {
      call.meter?.countOperations(count);
      this.deletions.add(call, { prefix, hasMore: true }, count, isExact);
    };
    const deleted = await deletePrefix(
      this.#gatekeeper,
      this.limits,
      { ...request, limit },
      call,
      onDeleted,
    );
    this.deletions.add(call, { prefix, hasMore: deleted.next !== null }, 0, true);
    return deleted;
  }

  /** Returns the estimated memory of an idle watch that has no request of its own. */
  watchBytes(selectors: readonly KeySelector[]): number {
    const hasOnlyKeys = selectors.length > 0 && selectors.every(({ type }) => type === "key");
    const shards = hasOnlyKeys ? selectors : this.#options.router.shardsOf(new Uint8Array());
    return bytesOf.watch + bytesOf.selector * selectors.length + bytesOf.shard * shards.length;
  }

  /** Starts a watch and resolves to its changes. Throws at once if the request is not valid. */
  watch({ selectors, ...request }: KeysWatch, call: Call): Promise<WatchStream> {
    if (selectors.length > selectorsMax) {
      const detail = `a watch takes up to ${selectorsMax} keys and prefixes together`;
      throw new ServiceError("bad_request", detail);
    }
    for (const { key } of selectors.filter((each) => each.type === "key")) {
      checkedKey(key, this.limits);
    }
    const all = { type: "prefix", prefix: new Uint8Array(0) } as const;
    const filter = selectors.length === 0 ? all : combine(selectors);
    call.becomeWatcher();
    const pacing = { part: () => call.part(), nextSlice: () => call.nextSlice() };
    return this.#gatekeeper.watch(
      { ...pacing, ...request, filter, failsIfStalled: true },
      call.context(),
    );
  }

  /** Acquires a lock. Throws `locked` if another owner still holds it after `waitMs`. */
  async acquireLock(request: Omit<LockRequest, keyof WaitSignals>, call: Call): Promise<HeldLock> {
    checkedKey(request.lock, this.limits);
    checkLockValue(request.value);
    let hasWaited = false;
    const beforeWait = (): void => {
      hasWaited = true;
      call.becomeWatcher();
    };
    const waiting = { ...request, ...signalsOf(call), beforeWait };
    const served = await this.#gatekeeper.acquireLock(waiting, call.context());
    const isInVain = (request.waitMs ?? 0) > 0 && served.value.result.type === "lock_busy";
    if (isInVain) {
      call.waitedInVain();
    }
    return acquired(request.owner, call.saw(served), isInVain && !hasWaited);
  }

  /** Returns the token of a lock. Throws `lock_lost` unless `owner` holds the lock. */
  async tokenOfHolder(lock: Uint8Array, owner: string, call: Call): Promise<Revision> {
    const { value } = await this.query({ type: "lock", lock }, { type: "linearizable" }, call);
    const { holder } = value.lock;
    if (holder?.owner !== owner) {
      throw new ServiceError("lock_lost", `${owner} does not hold the lock`, { holder });
    }
    return holder.token;
  }

  async listLocks(request: LockListRequest, call: Call): Promise<LockPage> {
    await this.#gatekeeper.readiness.wait(call.context());
    return listLocks(this.#gatekeeper, request, call);
  }

  /** Returns the steps of a request on a prefix that is applied once; see `choicesOf`. */
  choicesOf(prefix: Uint8Array, idempotency: IdempotencyKey | null): KeyedChoices | null {
    return choicesOf(this.#gatekeeper, prefix, idempotency);
  }
}

function namesOf(query: KeyQuery): readonly Uint8Array[] {
  return query.type === "get_many" ? query.keys : [query.type === "get" ? query.key : query.lock];
}

/** Returns the signals with which a call waits. */
export function signalsOf(call: Call): WaitSignals {
  return { beforeWait: () => call.becomeWatcher(), gone: call.gone, closing: call.closing };
}
