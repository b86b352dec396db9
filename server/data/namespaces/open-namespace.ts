import type { NamespaceRecord } from "../../../cluster/sharding/namespaces.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { isOneKey, noValue } from "../../../storage/namespace/history.ts";
import type {
  AnswerTo,
  NamespaceCommand,
  NamespaceOutcome,
  RequestTrace,
} from "../../../storage/namespace/messages.ts";
import {
  type KeyAnswer,
  type KeyRequest,
  type LeaseRecord,
  namespaceLimits,
  type NamespaceStatus,
  mayWrite,
  partsOf,
  Refused,
} from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { ownContext, type RequestContext } from "../../base/api/service.ts";
import { afterWrite } from "../../base/api/writes.ts";
import { diskFull } from "../../routing/failures.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { Call } from "../keyspace/call.ts";
import type { OperationRule, RightsChecker } from "../keyspace/rights-checker.ts";
import type {
  AtRevision,
  LeaseState,
  ListForm,
  LoadStep,
  LongList,
  Namespace,
  StepCall,
  WatchClient,
  WatchSet,
} from "../keyspace/namespace-service.ts";
import type { RightsMonitor } from "../keyspace/rights-monitor.ts";
import { AnswerBuilder } from "./answer-builder.ts";
import { NamespaceFeed } from "./feed.ts";
import {
  type RequiredState,
  NamespaceShard,
  type NamespaceShardOptions,
} from "./namespace-shard.ts";
import { RangeRead } from "./ranges.ts";
import { AnswerPageReader } from "./answer-reader.ts";
import { allKeys, NamespaceRights, needsOf, rangeOfKey } from "./rights.ts";
import { StreamWatches } from "./watches.ts";

/** The parts of a node that every namespace uses. */
export interface OpenNamespaceOptions extends NamespaceShardOptions {
  readonly checker: Pick<RightsChecker, "run" | "admit" | "confirm">;
  readonly rightsMonitor: RightsMonitor;
  readonly isDiskLow: (shard: ShardId) => boolean;
  readonly random: () => number;
}

type Done = Extract<NamespaceOutcome, { type: "done" }>;

const confirmed = { isConfirmed: true } as const;
const sweepPollMs = 100;

/** Implements `Namespace`: checks permissions, and turns requests into commands and queries. */
export class OpenNamespace implements Namespace {
  readonly name: string;
  readonly shard: ShardId;
  readonly #options: OpenNamespaceOptions;
  readonly #record: () => NamespaceRecord;
  readonly #shard: NamespaceShard;
  readonly #rights: NamespaceRights;
  readonly #feed: NamespaceFeed;
  readonly #renewals: Renewals;
  readonly #written: RecentRevision;
  readonly #compacted: RecentRevision;
  /** Called after a deletion of several keys at once. */
  readonly #onRangeDeleted: (count: number) => void;

  /** @param record returns the present settings, and throws when the namespace has been deleted */
  constructor(
    shard: ShardId,
    record: () => NamespaceRecord,
    options: OpenNamespaceOptions,
    onRangeDeleted: (count: number) => void,
  ) {
    this.#onRangeDeleted = onRangeDeleted;
    this.name = record().name;
    this.shard = shard;
    this.#options = options;
    this.#record = record;
    this.#shard = new NamespaceShard(shard, options);
    this.#rights = new NamespaceRights(this.name);
    this.#renewals = new Renewals(this.#shard);
    this.#feed = new NamespaceFeed({ ...options, shard: this.#shard, checkExists: record });
    this.#written = new RecentRevision(options.clock);
    this.#compacted = new RecentRevision(options.clock);
  }

  isFull(usedBytes: number): boolean {
    return usedBytes >= this.#record().quotaBytes || this.#options.isDiskLow(this.shard);
  }

  checkExists(): void {
    this.#record();
  }

  run(request: KeyRequest, call: Call): Promise<KeyAnswer>;
  run(request: KeyRequest, call: Call, form: ListForm): Promise<KeyAnswer<LongList>>;
  run(request: KeyRequest, call: Call, form: ListForm | null = null): Promise<KeyAnswer<LongList>> {
    const rule = this.#rights.rule(request.type, () => needsOf(request));
    const parts = partsOf(request);
    const admit = this.#admitting(rule);
    const { clock } = this.#options;
    const readingOf = (
      context: RequestContext,
      explain: (error: unknown) => unknown,
    ): AnswerPageReader =>
      new AnswerPageReader({ shard: this.#shard, call, context, form, clock, admit, explain });
    if (!mayWrite(request)) {
      const isLong = parts.some((part) => part.type === "range" && !isOneKey(part.start, part.end));
      const explain = (error: unknown): unknown =>
        isOvertaken(request, error) ? overtaken() : error;
      const read = (context: RequestContext) =>
        this.#read(request, context, () => readingOf(context, explain));
      return this.#withRule(rule, call, read, isLong);
    }
    return this.#withRule(rule, call, async (context) => {
      this.#checkDisk(parts.some(({ type }) => type === "put"));
      const command = { type: "run", request, quotaBytes: this.#record().quotaBytes } as const;
      const verdict = await this.#shard.send<"verdict">(command, context, admit);
      if (verdict.steps.reduce((sum, step) => sum + step, 0) > namespaceLimits.stepKeys) {
        await this.#awaitRows(verdict, context);
      }
      const explain = (cause: unknown): ServiceError => {
        const detail = "the request has run, but the keys of its answer could not be read";
        return new ServiceError("outcome_unknown", detail, { cause, shard: this.shard });
      };
      const reading = readingOf(context, explain);
      try {
        const answer = await reading.run(() => new AnswerBuilder(reading, verdict).to(request));
        this.#reportRangeDeletions(answer);
        return this.#recordWrite(answer);
      } catch (cause) {
        throw explain(cause);
      }
    });
  }

  /**
   * Waits until a large deletion has removed its rows, so the client's next request does not block.
   * It is already committed, so this never rejects, and leaves a third of the time to answer.
   */
  async #awaitRows({ revision }: RequestTrace, context: RequestContext): Promise<void> {
    const deadlineMs = (this.#options.clock() + 2 * context.deadlineMs) / 3;
    const request = { type: "txn", compares: [], success: [], failure: [] } as const;
    await this.#shard
      .ask({ type: "verdict", request }, { revisionMin: revision + 1 }, ownContext(deadlineMs))
      .catch(() => {});
  }

  #reportRangeDeletions(answer: KeyAnswer<LongList>): void {
    if (answer.type === "txn") {
      answer.answers.forEach((each) => this.#reportRangeDeletions(each));
    } else if (answer.type === "delete" && answer.deleted > 1) {
      this.#onRangeDeleted(answer.deleted);
    }
  }

  async compact(revision: number, isPhysical: boolean, call: Call): Promise<AtRevision> {
    const done = await this.#execute({ type: "compact", revision }, call);
    this.#compacted.record(revision);
    return isPhysical
      ? this.swept(call).catch((error) =>
          Promise.reject(afterWrite("the revision is compacted", error)),
        )
      : done;
  }

  swept(call: Call): Promise<AtRevision> {
    const rule = this.#rights.rule("sweep", () => [["write", allKeys]]);
    return this.#withRule(rule, call, async (context) => {
      for (; ; await pause(this.#options.timers, sweepPollMs)) {
        const status = await this.#shard.ask({ type: "status" }, confirmed, context);
        if (!status.isSweeping) {
          return status;
        }
        if (this.#options.clock() >= context.deadlineMs || !call.isOpen) {
          throw new ServiceError("outcome_unknown", "the old versions are still being removed");
        }
      }
    });
  }

  async grant(id: bigint, ttlSeconds: number, call: Call): Promise<AtRevision & LeaseRecord> {
    if (ttlSeconds > namespaceLimits.ttlSecondsMax) {
      throw new Refused("ttl_too_large");
    }
    this.#checkDisk(true);
    const word = (bits: number): bigint => BigInt(Math.floor(this.#options.random() * 2 ** bits));
    const lease = {
      id: id === 0n ? (word(31) << 32n) + word(31) + 1n : id,
      ttlSeconds: Math.max(ttlSeconds, namespaceLimits.ttlSecondsMin),
    };
    const command = { type: "grant", ...lease, quotaBytes: this.#record().quotaBytes } as const;
    return { ...lease, revision: (await this.#execute(command, call)).revision };
  }

  async revoke(id: bigint, call: Call): Promise<AtRevision> {
    const command = { type: "revoke", id } as const;
    let rule = this.#rights.ruleOfCommand(command);
    if (rule.check(call.principal) !== null) {
      const anyKey = this.#rights.ruleForAnyKey("revoke", "write");
      const { keys } = await this.#withRule(anyKey, call, (context) =>
        this.#lease(id, true, context),
      );
      const forKeys = this.#rights.rule("revoke", () =>
        keys.map((key) => ["write", rangeOfKey(key)]),
      );
      rule = keys.length === 0 ? anyKey : forKeys;
    }
    return this.#execute(command, call, rule);
  }

  renew(id: bigint, call: Call): Promise<Renewed> {
    const command = { type: "renew", id } as const;
    const rule = this.#rights.ruleOfCommand(command);
    return this.#withRule(rule, call, async (context) => {
      const inMemory = await this.#renewals.renew(id, context, call.timeoutMs);
      return this.#recordWrite(
        inMemory ?? (await this.#shard.send<"done">(command, context, this.#admitting(rule))),
      );
    });
  }

  lease(id: bigint, withKeys: boolean, call: Call): Promise<LeaseState> {
    return this.#withRule(this.#rights.ruleForAnyKey("lease", "read"), call, async (context) => {
      const lease = await this.#lease(id, withKeys, context);
      const rule = this.#rights.rule("lease", () =>
        lease.keys.map((key) => ["read", rangeOfKey(key)]),
      );
      await this.#options.checker.confirm(rule, context);
      return lease;
    });
  }

  leases(call: Call): Promise<AtRevision & { readonly ids: readonly bigint[] }> {
    return this.#withRule(this.#rights.ruleForAnyKey("leases", "read"), call, (context) =>
      this.#shard.ask({ type: "leases" }, confirmed, context),
    );
  }

  async status(isConfirmed: boolean, call: StepCall): Promise<NamespaceStatus> {
    this.#record();
    const context = ownContext(this.#options.clock() + call.timeoutMs);
    const { type: _, ...status } = await this.#shard.ask(
      { type: "status" },
      this.#freshness(isConfirmed),
      context,
    );
    const compacted = Math.max(status.compacted, this.#compacted.get()?.revisionMin ?? -1);
    return { ...status, compacted };
  }

  watch(client: WatchClient, call: Call): WatchSet {
    const status = (isConfirmed: boolean) => this.status(isConfirmed, call);
    const withRule = <T>(rule: OperationRule, run: () => Promise<T>): Promise<T> =>
      this.#withRule(rule, call, async (context) => {
        const result = await run();
        this.#options.checker.admit(rule, context);
        return result;
      });
    const own = { shard: this.#shard, feed: this.#feed, rights: this.#rights, status, withRule };
    return new StreamWatches({ ...this.#options, ...own }, client, call);
  }

  async load(step: LoadStep, call: StepCall): Promise<AtRevision> {
    this.#record();
    this.#checkDisk((step.type === "load_fenced" ? step.step : step)?.type === "load");
    const rule = this.#rights.ruleOfCommand(step);
    return this.#shard.send<"done">(step, call.step(), this.#admitting(rule));
  }

  loaded(start: Uint8Array, call: StepCall): Promise<AnswerTo<"loaded">> {
    return this.#shard.ask({ type: "loaded", start }, confirmed, call.step());
  }

  loadedLeases(call: StepCall): Promise<AnswerTo<"leases">> {
    return this.#shard.ask({ type: "leases", isOfLoad: true }, confirmed, call.step());
  }

  async #read(
    request: KeyRequest,
    context: RequestContext,
    begin: () => AnswerPageReader,
  ): Promise<KeyAnswer<LongList>> {
    const reads = request.type === "txn" ? [...request.success, ...request.failure] : [request];
    const isConfirmed = !reads.every((each) => each.type === "range" && each.isSerializable);
    const freshness = this.#freshness(isConfirmed || reads.length === 0);
    for (; ; await this.#shard.pause()) {
      const reading = begin();
      try {
        return await reading.run(async () => {
          if (request.type === "range") {
            return new RangeRead(reading, request, { ...freshness, at: null }).answer();
          }
          const verdict = await reading.ask({ type: "verdict", request }, freshness);
          return new AnswerBuilder(reading, verdict).to(request);
        });
      } catch (error) {
        if (!isOvertaken(request, error)) {
          throw error;
        }
        if (this.#options.clock() >= context.deadlineMs) {
          throw overtaken();
        }
      }
    }
  }

  #recordWrite<Answer extends AtRevision>(answer: Answer): Answer {
    this.#written.record(answer.revision);
    return answer;
  }

  /** Lets serializable reads see the writes made through this node, as on a member of etcd. */
  #freshness(isConfirmed: boolean): RequiredState {
    return (isConfirmed ? null : this.#written.get()) ?? { isConfirmed };
  }

  async #lease(id: bigint, withKeys: boolean, context: RequestContext): Promise<LeaseState> {
    const ask = (keysFrom: Uint8Array | null) =>
      this.#shard.ask({ type: "lease", id, keysFrom }, confirmed, context);
    let page = await ask(withKeys ? noValue : null);
    const keys = [...page.keys];
    while (page.next !== null) {
      page = await ask(page.next);
      // The keys of a lease have no limit of their own.
      const refusal = context.hold(page.keys.reduce((sum, key) => sum + key.length + 128, 0));
      if (refusal !== null) {
        throw refusal;
      }
      keys.push(...page.keys);
    }
    const { revision, ttlSeconds: grantedSeconds, remainingMs } = page;
    return grantedSeconds === 0
      ? { revision, grantedSeconds, remainingSeconds: -1, keys: [] }
      : { revision, grantedSeconds, remainingSeconds: Math.floor(remainingMs / 1000), keys };
  }

  #execute(
    command: NamespaceCommand,
    call: Call,
    rule: OperationRule = this.#rights.ruleOfCommand(command),
  ): Promise<Done> {
    return this.#withRule(rule, call, async (context) =>
      this.#recordWrite(await this.#shard.send<"done">(command, context, this.#admitting(rule))),
    );
  }

  async #withRule<T>(
    rule: OperationRule,
    call: Call,
    run: (context: RequestContext) => Promise<T>,
    isLong = false,
  ): Promise<T> {
    this.#record();
    // Most requests need no signal, and aborting one at their end is expensive.
    const deadlineMs = this.#options.clock() + call.timeoutMs;
    return this.#options.checker.run(
      rule,
      isLong ? call.step() : { ...call.context(), deadlineMs },
      run,
    );
  }

  #admitting(rule: OperationRule): (context: RequestContext) => RequestContext {
    return (context) => this.#options.checker.admit(rule, context);
  }

  #checkDisk(grows: boolean): void {
    if (grows && this.#options.isDiskLow(this.shard)) {
      throw diskFull(this.shard);
    }
  }
}

/** Returns whether a compaction removed the snapshot of a long read at the latest revision. */
function isOvertaken(request: KeyRequest, error: unknown): boolean {
  const isOfPast = partsOf(request).some((it) => it.type === "range" && it.revision !== 0);
  return !isOfPast && error instanceof Refused && error.reason === "compacted";
}

function overtaken(): ServiceError {
  return new ServiceError("value_replaced", "a compaction has overtaken this read; send it again");
}

/** How long after a write a serializable read waits for the replica to apply that write. */
const ownWriteMs = 1000;

/**
 * The highest revision that this node has recently returned to a client. A Raft follower may not
 * have applied it yet. It is forgotten soon, because a recovery can lower the revisions.
 */
export class RecentRevision {
  readonly #clock: () => number;
  #revision = 0;
  #endMs = -Infinity;

  constructor(clock: () => number) {
    this.#clock = clock;
  }

  /** Returns the revision, and how long a read may wait for it. Null if none is recent. */
  get(): { readonly revisionMin: number; readonly waitMs: number } | null {
    const waitMs = Math.ceil(this.#endMs - this.#clock());
    return waitMs > 0 ? { revisionMin: this.#revision, waitMs } : null;
  }

  record(revision: number): void {
    const nowMs = this.#clock();
    if (revision > this.#revision || nowMs >= this.#endMs) {
      this.#revision = revision;
      this.#endMs = nowMs + ownWriteMs;
    }
  }
}

/** A lease that the leader has renewed. `ttlSeconds` is 0 if there is no such lease. */
interface Renewed {
  readonly revision: number;
  readonly ttlSeconds: number;
}

/** Lease renewals that are sent to the leader in one query. */
interface Batch {
  readonly ids: bigint[];
  readonly answer: Promise<AnswerTo<"renew">>;
}

/** Number of renewals in one query, which must be short. */
const idsMax = 1024;

/** Sends the renewals that arrive in one turn of the event loop to the leader as one query. */
class Renewals {
  readonly #shard: NamespaceShard;
  readonly #open = new Map<string, Batch>();

  constructor(shard: NamespaceShard) {
    this.#shard = shard;
  }

  /** Resolves to null if only the log can renew the lease, because its expiration is proposed. */
  async renew(id: bigint, context: RequestContext, timeoutMs: number): Promise<Renewed | null> {
    // A query has one deadline, and the leader may check the rights of its one client.
    const { kind, user, token, epoch } = context.principal;
    const key = `${timeoutMs} ${epoch} ${kind} ${token?.id} ${user}`;
    const batch = this.#open.get(key) ?? this.#begin(key, context);
    const place = batch.ids.push(id) - 1;
    if (batch.ids.length >= idsMax) {
      this.#open.delete(key);
    }
    const answer = await batch.answer;
    const ttlSeconds = answer.ttlSeconds[place] ?? null;
    return ttlSeconds === null ? null : { revision: answer.revision, ttlSeconds };
  }

  #begin(key: string, context: RequestContext): Batch {
    const ids: bigint[] = [];
    const answer = this.#shard.pause().then(() => {
      if (this.#open.get(key)?.ids === ids) {
        this.#open.delete(key);
      }
      return this.#shard.ask({ type: "renew", ids }, { isConfirmed: true }, context);
    });
    const batch = { ids, answer };
    this.#open.set(key, batch);
    return batch;
  }
}
