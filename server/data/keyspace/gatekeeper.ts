import type { ShardId } from "../../../cluster/types.ts";
import { fencesOf } from "../../../storage/commands/command-table.ts";
import type {
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import type { Query, QueryResultOf } from "../../../storage/commands/queries.ts";
import { isRestoring, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import type { AccessControl } from "../../base/access/access-control.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import {
  authorize,
  authorizeWatch,
  type Denial,
  forbidden,
  noLongerValid,
  notConfirmed,
  notSureYet,
} from "../../base/access/authorize.ts";
import { concealed } from "../../base/access/concealment.ts";
import {
  deniedFirst,
  type AccessTarget,
  targetsOf,
  targetsOfWatch,
} from "../../base/access/operation-keys.ts";
import { RefusalWait } from "../../base/access/refusal-wait.ts";
import { isSuspended, suspended } from "../../base/access/revocation-bound.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import { keyOfUser, type Principal } from "../../base/api/principal.ts";
import { clusterClosed, isOfClosedCluster, restoreIncomplete } from "../../base/api/restores.ts";
import type {
  Consistency,
  LockRequest,
  RequestContext,
  Served,
  WatchRequest,
  WatchStream,
} from "../../base/api/service.ts";
import type { LockRequests } from "../locks/lock-requests.ts";
import { isKeyMoving } from "../../routing/failures.ts";
import type { Router } from "../../routing/router.ts";
import type { WatchService } from "../watch/service.ts";
import { BulkPace, type BulkPaceOptions } from "./bulk-pace.ts";
import { type CommandSender, type IndependentWrite, JointCommand } from "./joint-command.ts";
import { isRefusal } from "../../base/api/writes.ts";
import type { MonitoredGrant, RightsMonitor } from "./rights-monitor.ts";
import { firstOfOneShard, routingKeyOf, type ShardMap } from "./shard-rules.ts";
import { type LargeCommand, routingKeyOfLarge } from "../../../storage/commands/large-commands.ts";

/** Runs a command that the gatekeeper has allowed. */
export type CoordinatedRun = (
  context: RequestContext,
  idempotency: IdempotencyKey | null,
) => Promise<Served<CommandOutcome>>;

/** The dependencies of a `Gatekeeper`. */
export interface GatekeeperOptions extends BulkPaceOptions {
  /** The pace that the keyspace shares with the node's own work. By default, it has its own. */
  readonly bulk?: BulkPace;
  readonly router: ShardMap & Pick<Router, "hasTable" | "execute" | "query" | "queryShard">;
  /**
   * Returns the function that runs a command over several shards, or null if the command goes to
   * the log of one shard. Throws if the command cannot run.
   */
  readonly coordinate: (command: Command, hasIdempotencyKey: boolean) => CoordinatedRun | null;
  /** Resolves when the router has its first table. */
  readonly known: Promise<unknown>;
  readonly watches: Pick<WatchService, "watch">;
  readonly locks: Pick<LockRequests, "acquire">;
  readonly access: Pick<AccessControl, "catchUp" | "isLapsed" | "isUnsure" | "renewed">;
  /** Returns the latest restore that this node knows, or null. */
  readonly restore: () => RestoreMark | null;
  /** Returns whether a recovery may have taken shards back to before a switchover closed them. */
  readonly mayLackGates?: () => boolean;
  /** Returns the short wait of a cluster that is back, and may have been replaced meanwhile. */
  readonly hold?: () => Promise<void> | null;
  /** Returns whether this node knows that the cluster is closed. */
  readonly isClosed?: () => boolean;
  readonly rightsMonitor: RightsMonitor;
  readonly audit: AuditLog;
}

/** An operation of a client, with its rule. */
export interface OperationRule {
  /** Name of the operation for the audit log. */
  readonly name: string;
  readonly targets: () => readonly AccessTarget[];
  readonly check: (principal: Principal) => Denial | null;
}

/** Runs an operation with the client's present rights. */
type Operation<T> = (present: RequestContext) => Promise<T>;

/**
 * Checks each operation on a shard, and passes it on. Nothing else in this folder has the router.
 *
 * - Each operation is checked with the client's present rights. So a long request, such as a stream
 *   of keys, fails when the client loses its rights in the meantime.
 * - An operation is refused at its start only if the meta shard confirms the users and roles.
 * - Waits and watches end when the client loses its rights, or when the cluster closes.
 * - An operation that arrives while the node starts is checked when the node knows whether clients
 *   need a token.
 * - Idempotency keys are separate for each user. Otherwise a user could repeat a request of another
 *   user, and get its answer.
 * - Answers and errors reveal nothing that the client may not see; see `concealed`.
 *
 * Operations on the cluster are not checked here, but by the rules of their routes.
 */
export class Gatekeeper {
  /** Finds shards. Valid after `started`. */
  readonly map: ShardMap;
  readonly bulk: BulkPace;
  readonly #options: GatekeeperOptions;
  readonly #rightsWait: RefusalWait;

  constructor(options: GatekeeperOptions) {
    this.#options = options;
    this.map = options.router;
    this.bulk = options.bulk ?? new BulkPace(options);
    this.#rightsWait = new RefusalWait(options.access, "rights");
  }

  /**
   * Runs a command on the shards of its keys. A command that no shard can apply is refused before
   * the rights are checked, and is not recorded. That error may be thrown at once.
   */
  execute(
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    if (!this.hasStarted) {
      return this.started(ofWrite(context)).then(() => this.execute(command, context, idempotency));
    }
    return this.#execute(this.#options.router, command, context, idempotency);
  }

  /**
   * Runs small writes of one shard as one command, and returns a promise for each. Each write is
   * checked and recorded by itself, as by `execute`.
   */
  executeTogether(
    writes: readonly IndependentWrite[],
    shared: RequestContext,
    dispatch: CommandSender | null = null,
  ): readonly Promise<Served<CommandOutcome>>[] {
    const direct = this.#options.router;
    const router: Pick<Router, "execute"> =
      dispatch === null
        ? direct
        : {
            execute: (key, command, context, idempotency) =>
              dispatch((own) => direct.execute(key, command, own, idempotency), context),
          };
    const joint = new JointCommand(router);
    const { hasStarted } = this;
    const answers = writes.map(({ command, idempotency, context = shared }) => {
      try {
        return hasStarted
          ? this.#execute(writes.length > 1 ? joint : router, command, context, idempotency)
          : this.execute(command, context, idempotency);
      } catch (error) {
        return Promise.reject(error);
      }
    });
    joint.send();
    return answers;
  }

  /** Passes an allowed command to `router` before it returns, if this node has started. */
  #execute(
    router: Pick<Router, "execute">,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    const way =
      this.#options.coordinate(command, idempotency !== null) ?? routingKeyOf(this.map, command);
    return this.run(ruleOf(command), context, (present) => {
      const { user } = present.principal;
      const key = idempotency && { ...idempotency, key: keyOfUser(user, idempotency.key) };
      const own =
        command.type === "acknowledge"
          ? { ...command, idempotencyKey: keyOfUser(user, command.idempotencyKey) }
          : command;
      const served =
        typeof way === "function"
          ? way(present, key)
          : this.#onOneShard(router, way, own, present, key);
      return concealed(present.principal, command, served);
    });
  }

  #onOneShard(
    router: Pick<Router, "execute">,
    ...request: Parameters<Router["execute"]>
  ): Promise<Served<CommandOutcome>> {
    const [, command, context, idempotency] = request;
    const served = router.execute(...request);
    if (command.type !== "transaction" && fencesOf(command).length === 0) {
      return served;
    }
    // An arc move may separate its names. The command then runs over several shards.
    return served.catch((error: unknown) => {
      const way = isKeyMoving(error)
        ? this.#options.coordinate(command, idempotency !== null)
        : null;
      return way === null ? Promise.reject(error) : way(context, idempotency);
    });
  }

  /** Runs a query on the shard of `keys`, which are the names that it reads. */
  query<Type extends Query["type"]>(
    keys: readonly Uint8Array[],
    query: Query & { readonly type: Type },
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResultOf<Type>>> {
    const served = this.run(ruleOf(query), context, (present) =>
      this.#options.router.query(firstOfOneShard(this.map, keys), query, consistency, present),
    );
    // A shard answers each query with a result of the same type.
    return served as Promise<Served<QueryResultOf<Type>>>;
  }

  /** Runs a query on the given shard. Scans use it to read every shard. */
  async queryShard<Type extends Query["type"]>(
    shard: ShardId,
    query: Query & { readonly type: Type },
    consistency: Consistency,
    context: RequestContext,
  ): Promise<QueryResultOf<Type>> {
    const { value } = await this.run(ruleOf(query), context, (present) =>
      this.#options.router.queryShard(shard, query, consistency, present),
    );
    return value as QueryResultOf<Type>;
  }

  /** Rejects if `execute` would refuse a command without asking a shard. Call after `started`. */
  async check(command: Command, context: RequestContext): Promise<void> {
    if (this.#options.coordinate(command, false) === null) {
      routingKeyOf(this.map, command);
    }
    await this.confirm(ruleOf(command), context);
  }

  /** Rejects if the client may not run a query. Call after `started`. */
  async checkQuery(query: Query, context: RequestContext): Promise<void> {
    await this.confirm(ruleOf(query), context);
  }

  /** Runs a step of an upload. The audit log has only denied steps, and the put at the end. */
  async executeStep(
    command: LargeCommand,
    context: RequestContext,
  ): Promise<Served<CommandOutcome>> {
    const present = await this.confirm(ruleOf(command), context);
    return this.#options.router.execute(routingKeyOfLarge(command), command, present, null);
  }

  /** Like `executeStep`, for the reads of uploads and downloads. */
  async queryStep<Type extends "get" | "chunk">(
    query: Extract<Query, { type: "get" | "chunk" }> & { readonly type: Type },
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResultOf<Type>>> {
    const present = await this.confirm(ruleOf(query), context);
    const key = "index" in query ? routingKeyOfLarge(query) : query.key;
    const served = await this.#options.router.query(key, query, consistency, present);
    return served as Served<QueryResultOf<Type>>;
  }

  acquireLock(request: LockRequest, context: RequestContext): Promise<Served<CommandOutcome>> {
    const rule = { ...ruleOf({ type: "lock", lock: request.lock }), name: "lock_acquire" };
    return this.runWaiting(rule, context, request, (gone, present) => {
      const { user } = present.principal;
      const given = request.idempotency ?? null;
      const idempotency = given && { ...given, key: keyOfUser(user, given.key) };
      return this.#options.locks.acquire({ ...request, gone, idempotency }, present);
    });
  }

  /** Like `run`, for an operation that may wait. It ends when the client loses the right to it. */
  runWaiting<T>(
    rule: OperationRule,
    context: RequestContext,
    { gone, waitMs }: { readonly gone: AbortSignal; readonly waitMs: number | null },
    run: (gone: AbortSignal, present: RequestContext) => Promise<T>,
  ): Promise<T> {
    return this.run(rule, ofWrite(context), (present) =>
      (waitMs ?? 0) === 0 ? run(gone, present) : this.#wait(rule, present, gone, run),
    );
  }

  async watch(request: WatchRequest, context: RequestContext): Promise<WatchStream> {
    return this.#options.access.isUnsure || isRestoring(this.#options.restore())
      ? this.#watchLater(request, context)
      : this.#watch(request, context);
  }

  async *#watchLater(request: WatchRequest, context: RequestContext): WatchStream {
    await this.started(context);
    yield* await this.#watch(request, context);
  }

  async #watch(request: WatchRequest, context: RequestContext): Promise<WatchStream> {
    const { filter } = request;
    const rule: OperationRule = {
      name: "watch",
      targets: () => targetsOfWatch(filter),
      check: (principal) => authorizeWatch(principal, filter),
    };
    const present = await this.confirm(rule, context);
    const { rightsMonitor, access, isClosed } = this.#options;
    if (isClosed?.() === true) {
      // An undo may have ended a moment ago.
      await access.catchUp();
      if (isClosed()) {
        throw clusterClosed();
      }
    }
    const grant = rightsMonitor.begin(present.principal, rule.check, isClosed);
    const signal = AbortSignal.any([request.signal, grant.lost]);
    try {
      const stream = this.#options.watches.watch({ ...request, signal });
      this.#record(rule, present, null);
      return untilLost(stream, grant);
    } catch (error) {
      grant.end();
      throw error;
    }
  }

  /** Checks an operation, runs it with the client's present rights, and records its outcome. */
  run<T>(rule: OperationRule, context: RequestContext, run: Operation<T>): Promise<T> {
    if (!this.hasStarted || this.#options.audit.hasData) {
      return this.#runAndRecord(rule, context, run);
    }
    // Most requests have nothing to wait for or to record, so they need no promise of their own.
    try {
      const present = this.#allowed(rule, context);
      return present === null ? this.#runAndRecord(rule, context, run) : run(present);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  async #runAndRecord<T>(
    rule: OperationRule,
    context: RequestContext,
    run: Operation<T>,
  ): Promise<T> {
    if (!this.hasStarted) {
      await this.started(context);
    }
    const present = this.#allowed(rule, context) ?? (await this.confirm(rule, context));
    try {
      const result = await run(present);
      this.#record(rule, present, null);
      return result;
    } catch (error) {
      this.#record(rule, present, error);
      throw error;
    }
  }

  /** Like `admit`, but asks for newer roles before it refuses. For the first check of a rule. */
  async confirm(rule: OperationRule, context: RequestContext): Promise<RequestContext> {
    return (
      this.#allowed(rule, context) ??
      this.admit(rule, context, (await this.#inTime(this.#rightsWait.next(), context)) === true)
    );
  }

  /** Returns the context with the client's present rights. Throws if they do not suffice. */
  admit(rule: OperationRule, context: RequestContext, isCurrent = true): RequestContext {
    const principal = this.#options.access.renewed(context.principal);
    const denial = principal === null ? null : rule.check(principal);
    if (principal !== null && denial === null) {
      if (isSuspended(this.#options.access, principal)) {
        throw suspended();
      }
      return principal === context.principal ? context : { ...context, principal };
    }
    const refusal =
      principal === null || denial === null ? noLongerValid() : forbidden(principal, denial);
    const error = isCurrent || principal === null ? refusal : notConfirmed(refusal);
    const entry = entryOf(rule, context);
    const targets = denial === null ? entry.targets : deniedFirst(entry.targets, denial.on);
    this.#options.audit.denied({ ...entry, targets, outcome: error.code });
    throw error;
  }

  /** Like `admit`, but returns null if newer users and roles may allow the operation. */
  #allowed(rule: OperationRule, context: RequestContext): RequestContext | null {
    const { access } = this.#options;
    const principal = access.renewed(context.principal);
    if (principal !== null && (rule.check(principal) !== null || isSuspended(access, principal))) {
      return null;
    }
    return principal === context.principal ? context : this.admit(rule, context);
  }

  #record(rule: OperationRule, context: RequestContext, error: unknown): void {
    const { audit } = this.#options;
    if (audit.hasData) {
      const code = error instanceof ServiceError ? error.code : "internal";
      audit.record({ ...entryOf(rule, context), outcome: error === null ? "ok" : code });
    }
  }

  async #wait<T>(
    { check }: OperationRule,
    present: RequestContext,
    gone: AbortSignal,
    run: (gone: AbortSignal, present: RequestContext) => Promise<T>,
  ): Promise<T> {
    const { rightsMonitor, isClosed } = this.#options;
    const grant = rightsMonitor.begin(present.principal, check, isClosed);
    try {
      const result = await run(AbortSignal.any([gone, grant.lost]), present);
      if (grant.lost.reason?.code === "no_leader") {
        // The error of a suspended client would say that nothing was done.
        throw new ServiceError("outcome_unknown", grant.lost.reason.message);
      }
      // A client that has lost the right while it waited must not get the result either.
      if (!isOfClosedCluster(grant.lost.reason)) {
        grant.lost.throwIfAborted();
      }
      return result;
    } catch (error) {
      // The loss must not hide that a claim or a place may be left.
      throw grant.lost.aborted && isRefusal(error) ? grant.lost.reason : error;
    } finally {
      grant.end();
    }
  }

  /** Whether `started` would resolve at once. */
  get hasStarted(): boolean {
    const { router, access, restore, mayLackGates, hold } = this.#options;
    return (
      router.hasTable &&
      !access.isUnsure &&
      !isRestoring(restore()) &&
      !mayLackGates?.() &&
      !hold?.()
    );
  }

  /**
   * Resolves when this node knows the cluster map, and whether clients need a token. A node learns
   * both soon after its start, so a short wait saves clients an error. Throws `starting` at the
   * deadline, and `restoring` while a restore is incomplete.
   */
  async started(context: RequestContext): Promise<void> {
    const { router, known, access, restore } = this.#options;
    if (!router.hasTable) {
      await this.#inTime(known, context);
    }
    if (!router.hasTable) {
      throw notStarted();
    }
    const hold = this.#options.hold?.();
    if (hold && (await this.#inTime(hold, context)) === null) {
      throw new ServiceError(
        "starting",
        "the cluster is checking whether a standby has replaced it",
      );
    }
    // The restore or the switchover may have ended a moment ago.
    if (!this.hasStarted) {
      await access.catchUp();
    }
    if (access.isUnsure) {
      throw notSureYet();
    }
    if (isRestoring(restore())) {
      throw restoreIncomplete(restore());
    }
    if (this.#options.mayLackGates?.() === true && context.allowsClosed !== true) {
      throw new ServiceError(
        "writes_closed",
        "this cluster is closed, because another one takes over; since its recovery, it refuses stale reads, too",
      );
    }
  }

  /** Resolves to the result of `work`, or to null at the deadline. */
  #inTime<T>(work: Promise<T>, { deadlineMs }: RequestContext): Promise<T | null> {
    const { clock, timers } = this.#options;
    const tooLate = Promise.withResolvers<null>();
    const timer = timers.after(Math.max(1, deadlineMs - clock()), () => tooLate.resolve(null));
    return Promise.race([work, tooLate.promise]).finally(() => timer.cancel());
  }
}

/** Only reads may ask for the state of a closed cluster. */
function ofWrite(context: RequestContext): RequestContext {
  return context.allowsClosed === true ? { ...context, allowsClosed: false } : context;
}

function ruleOf(operation: Command | Query): OperationRule {
  return {
    name: operation.type,
    targets: () => targetsOf(operation),
    check: (principal) => authorize(principal, operation),
  };
}

function entryOf(
  { name, targets }: OperationRule,
  { principal, client, requestId }: RequestContext,
) {
  return { operation: name, targets: targets(), principal, client: client ?? "", requestId };
}

/** Ends a watch with an error when the client has lost the right to it. */
async function* untilLost(stream: WatchStream, { lost, end }: MonitoredGrant): WatchStream {
  try {
    yield* stream;
  } finally {
    end();
  }
  lost.throwIfAborted();
}
