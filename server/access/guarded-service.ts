import type { Feature } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Ring } from "../../cluster/sharding/ring.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type {
  Command,
  CommandOutcome,
  Fence,
  IdempotencyKey,
} from "../../storage/commands/commands.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import { ServiceError } from "../api/errors.ts";
import type { NodeLoad } from "../api/node-load.ts";
import type { ClusterOperations } from "../api/operations.ts";
import type { Principal } from "../api/principal.ts";
import type {
  ClusterView,
  Consistency,
  KeyValueService,
  LockRequest,
  RequestContext,
  Served,
  TakenKey,
  TakeRequest,
  WatchRequest,
  WatchStream,
} from "../api/service.ts";
import type { AccessControl } from "./access-control.ts";
import type { AuditLog } from "./audit-log.ts";
import {
  authorize,
  authorizeQueue,
  authorizeWatch,
  type Denial,
  forbidden,
  noLongerValid,
  notSureYet,
} from "./authorize.ts";
import type { Lease, Leases } from "./leases.ts";
import { fencesOf } from "../../storage/commands/command-table.ts";
import { type Target, targetsOf, targetsOfWatch } from "./operation-keys.ts";

/** The dependencies of a `GuardedService`. */
export interface GuardedServiceOptions {
  readonly service: KeyValueService;
  readonly access: Pick<AccessControl, "catchUp" | "isUnsure" | "renewed">;
  readonly leases: Leases;
  readonly audit: AuditLog;
}

/** An operation of a client, with its rule. */
interface Guarded {
  /** Name of the operation for the audit log. */
  readonly name: string;
  readonly targets: () => readonly Target[];
  readonly check: (principal: Principal) => Denial | null;
}

/** Runs an operation with the client's present rights. */
type Operation<T> = (present: RequestContext) => Promise<T>;

/**
 * The key-value service with access control. All routes use this class for operations on keys and
 * locks.
 *
 * - Each operation is checked with the client's present rights. So a long request, such as a stream
 *   of keys, fails when the client loses its rights in the meantime.
 * - Waits and watches end when the client loses its rights.
 * - An operation that arrives while the node starts is checked when the node knows whether clients
 *   need a token.
 * - Idempotency keys are separate for each user. Otherwise a user could repeat a request of another
 *   user, and get its answer.
 * - Errors do not reveal the holder of a lock to a client that may not see it.
 *
 * Operations on the cluster are not checked here, but by the rules of their routes.
 */
export class GuardedService implements KeyValueService {
  readonly #options: GuardedServiceOptions;
  readonly #service: KeyValueService;

  constructor(options: GuardedServiceOptions) {
    this.#options = options;
    this.#service = options.service;
  }

  execute(
    routingKey: Uint8Array,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    return this.#run(ruleOf(command), context, (present) => {
      const { user } = present.principal;
      const served = this.#service.execute(
        routingKey,
        command.type === "acknowledge"
          ? { ...command, idempotencyKey: keyOfUser(user, command.idempotencyKey) }
          : command,
        present,
        idempotency && { ...idempotency, key: keyOfUser(user, idempotency.key) },
      );
      const fences = fencesOf(command);
      return fences.length === 0
        ? served
        : served.then((outcome) => withoutHolder(present.principal, fences, outcome));
    });
  }

  query(
    routingKey: Uint8Array,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    return this.#run(ruleOf(query), context, (present) =>
      this.#service.query(routingKey, query, consistency, present),
    );
  }

  queryShard(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    return this.#run(ruleOf(query), context, (present) =>
      this.#service.queryShard(shard, query, consistency, present),
    );
  }

  acquireLock(request: LockRequest, context: RequestContext): Promise<Served<CommandOutcome>> {
    const { lock, waitMs } = request;
    const rule = { ...ruleOf({ type: "lock", lock }), name: "lock_acquire" };
    return this.#run(rule, context, (present) =>
      this.#wait(rule, present, request, waitMs ?? 0, (gone) =>
        this.#service.acquireLock({ ...request, gone }, present),
      ),
    );
  }

  takeKey(request: TakeRequest, context: RequestContext): Promise<TakenKey | null> {
    const { prefix, waitMs } = request;
    const rule: Guarded = {
      name: "take",
      targets: () => [{ type: "prefix", name: prefix }],
      check: (principal) => authorizeQueue(principal, prefix),
    };
    return this.#run(rule, context, (present) =>
      this.#wait(rule, present, request, waitMs, (gone) =>
        this.#service.takeKey({ ...request, gone }, present),
      ),
    );
  }

  watch(request: WatchRequest, context: RequestContext): WatchStream {
    return this.#options.access.isUnsure
      ? this.#watchLater(request, context)
      : this.#watch(request, context);
  }

  async *#watchLater(request: WatchRequest, context: RequestContext): WatchStream {
    await this.started(context);
    yield* this.#watch(request, context);
  }

  #watch(request: WatchRequest, context: RequestContext): WatchStream {
    const { filter } = request;
    const rule: Guarded = {
      name: "watch",
      targets: () => targetsOfWatch(filter),
      check: (principal) => authorizeWatch(principal, filter),
    };
    const present = this.#admit(rule, context);
    const lease = this.#options.leases.begin(present.principal, rule.check);
    const signal = AbortSignal.any([request.signal, lease.lost]);
    try {
      const stream = this.#service.watch({ ...request, signal }, present);
      this.#record(rule, present, null);
      return untilLost(stream, lease);
    } catch (error) {
      lease.end();
      throw error;
    }
  }

  /** Checks an operation, runs it with the client's present rights, and records its outcome. */
  #run<T>(rule: Guarded, context: RequestContext, run: Operation<T>): Promise<T> {
    const { access, audit } = this.#options;
    if (access.isUnsure || audit.hasData) {
      return this.#runAndRecord(rule, context, run);
    }
    // Most requests have nothing to wait for or to record, so they need no promise of their own.
    try {
      return run(this.#admit(rule, context));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  async #runAndRecord<T>(rule: Guarded, context: RequestContext, run: Operation<T>): Promise<T> {
    if (this.#options.access.isUnsure) {
      await this.started(context);
    }
    const present = this.#admit(rule, context);
    try {
      const result = await run(present);
      this.#record(rule, present, null);
      return result;
    } catch (error) {
      this.#record(rule, present, error);
      throw error;
    }
  }

  /** Returns the context with the client's present rights. Throws if they do not suffice. */
  #admit(rule: Guarded, context: RequestContext): RequestContext {
    const principal = this.#options.access.renewed(context.principal);
    const denial = principal === null ? null : rule.check(principal);
    if (principal !== null && denial === null) {
      return principal === context.principal ? context : { ...context, principal };
    }
    const error =
      principal === null || denial === null ? noLongerValid() : forbidden(principal, denial);
    this.#options.audit.denied({
      ...entryOf(rule, context),
      outcome: error.code,
    });
    throw error;
  }

  #record(rule: Guarded, context: RequestContext, error: unknown): void {
    const { audit } = this.#options;
    if (audit.hasData) {
      const code = error instanceof ServiceError ? error.code : "internal";
      audit.record({ ...entryOf(rule, context), outcome: error === null ? "ok" : code });
    }
  }

  /** Runs an operation that may wait. It ends when the client loses the right to it. */
  async #wait<T>(
    { check }: Guarded,
    { principal }: RequestContext,
    request: { readonly gone: AbortSignal },
    waitMs: number,
    run: (gone: AbortSignal) => Promise<T>,
  ): Promise<T> {
    if (waitMs === 0) {
      return run(request.gone);
    }
    const lease = this.#options.leases.begin(principal, check);
    try {
      return await run(AbortSignal.any([request.gone, lease.lost]));
    } finally {
      lease.end();
      // A client that has lost the right while it waited must not get the result either.
      lease.lost.throwIfAborted();
    }
  }

  get operations(): ClusterOperations {
    return this.#service.operations;
  }

  get map(): ClusterMap {
    return this.#service.map;
  }

  async started(context: RequestContext): Promise<void> {
    const { access } = this.#options;
    await this.#service.started(context);
    if (access.isUnsure) {
      // Throws `starting` if this node still does not know the cluster.
      this.#service.shards();
      await access.catchUp();
    }
    if (access.isUnsure) {
      throw notSureYet();
    }
  }

  hasFeature(feature: Feature): boolean {
    return this.#service.hasFeature(feature);
  }

  shards(): readonly ShardId[] {
    return this.#service.shards();
  }

  shardsOf(prefix: Uint8Array): readonly ShardId[] {
    return this.#service.shardsOf(prefix);
  }

  shardOf(routingKey: Uint8Array): ShardId {
    return this.#service.shardOf(routingKey);
  }

  ring(): Ring {
    return this.#service.ring();
  }

  cluster(): ClusterView {
    return this.#service.cluster();
  }

  loads(): Promise<ReadonlyMap<NodeId, NodeLoad | null>> {
    return this.#service.loads();
  }

  leaderAddress(shard: ShardId): string | null {
    return this.#service.leaderAddress(shard);
  }
}

function ruleOf(operation: Command | Query): Guarded {
  return {
    name: operation.type,
    targets: () => targetsOf(operation),
    check: (principal) => authorize(principal, operation),
  };
}

function entryOf({ name, targets }: Guarded, { principal, client, requestId }: RequestContext) {
  return { operation: name, targets: targets(), principal, client: client ?? "", requestId };
}

/**
 * Returns the name under which an answer is kept. Clients cannot send Idempotency-Keys with spaces,
 * so the answers to two different users never have the same name.
 */
function keyOfUser(user: string | null, key: string): string {
  return user === null ? key : `${user} ${key}`;
}

/**
 * Returns the outcome of a command with fences. If a fence has failed, the result contains the
 * holder of the lock. If the client has no right to see the holder, throws an error that does not
 * contain the holder.
 */
function withoutHolder(
  principal: Principal,
  fences: readonly Fence[],
  served: Served<CommandOutcome>,
): Served<CommandOutcome> {
  const maySee = ({ lock }: Fence): boolean =>
    authorize(principal, { type: "lock", lock }) === null;
  if (served.value.result.type === "lock_lost" && !fences.every(maySee)) {
    const { shard } = served;
    throw new ServiceError("lock_lost", "the lock is not held with this token", { shard });
  }
  return served;
}

/** Ends a watch with an error when the client has lost the right to it. */
async function* untilLost(stream: WatchStream, { lost, end }: Lease): WatchStream {
  try {
    yield* stream;
  } finally {
    end();
  }
  lost.throwIfAborted();
}
