import { hasFeature } from "../../../cluster/feature-level.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { fencesOf } from "../../../storage/commands/command-table.ts";
import type {
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import type { Query, QueryResultOf } from "../../../storage/commands/queries.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { authorize, authorizeWatch } from "../../base/access/authorize.ts";
import { concealed } from "../../base/access/concealment.ts";
import { targetsOf, targetsOfWatch } from "../../base/access/operation-keys.ts";
import { upgradePending } from "../../base/api/errors.ts";
import { keyOfUser } from "../../base/api/principal.ts";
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
import { asWrite, Readiness, type ReadinessOptions } from "./readiness.ts";
import { type OperationRule, RightsChecker, type RightsCheckerOptions } from "./rights-checker.ts";
import { firstOfOneShard, routingKeyOf, type ShardMap } from "./shard-rules.ts";
import { type LargeCommand, routingKeyOfLarge } from "../../../storage/commands/large-commands.ts";

/** Runs a command that the gatekeeper has allowed. */
export type CoordinatedRun = (
  context: RequestContext,
  idempotency: IdempotencyKey | null,
) => Promise<Served<CommandOutcome>>;

/** The dependencies of a `Gatekeeper`. */
export interface GatekeeperOptions extends BulkPaceOptions, ReadinessOptions, RightsCheckerOptions {
  /** The pace that the keyspace shares with the node's own work. By default, it has its own. */
  readonly bulk?: BulkPace;
  readonly router: ShardMap &
    Pick<Router, "hasTable" | "featureLevel" | "execute" | "query" | "queryShard">;
  /**
   * Returns the function that runs a command over several shards, or null if the command goes to
   * the log of one shard. Throws if the command cannot run.
   */
  readonly coordinate: (command: Command, hasIdempotencyKey: boolean) => CoordinatedRun | null;
  readonly watches: Pick<WatchService, "watch">;
  readonly locks: Pick<LockRequests, "acquire">;
  readonly access: ReadinessOptions["access"] & RightsCheckerOptions["access"];
}

/**
 * Passes the operations of clients on to their shards. Nothing else in this folder has the router,
 * so no operation avoids `Readiness` and `RightsChecker`.
 *
 * - Idempotency keys are separate for each user. Otherwise a user could repeat a request of another
 *   user, and get its answer.
 * - Answers and errors reveal nothing that the client may not see; see `concealed`.
 *
 * Operations on the cluster are not checked here, but by the rules of their routes.
 */
export class Gatekeeper {
  /** Finds shards. Valid after `readiness.wait`. */
  readonly map: ShardMap;
  readonly bulk: BulkPace;
  readonly readiness: Readiness;
  readonly checker: RightsChecker;
  readonly #options: GatekeeperOptions;

  constructor(options: GatekeeperOptions) {
    this.#options = options;
    this.map = options.router;
    this.bulk = options.bulk ?? new BulkPace(options);
    this.readiness = new Readiness(options);
    this.checker = new RightsChecker(this.readiness, options);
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
    if (!this.readiness.isReady) {
      return this.readiness
        .wait(asWrite(context))
        .then(() => this.execute(command, context, idempotency));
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
    sender: CommandSender | null = null,
  ): readonly Promise<Served<CommandOutcome>>[] {
    const direct = this.#options.router;
    const router: Pick<Router, "execute"> =
      sender === null
        ? direct
        : {
            execute: (key, command, context, idempotency) =>
              sender((own) => direct.execute(key, command, own, idempotency), context),
          };
    const joint = new JointCommand(router);
    const { isReady } = this.readiness;
    const answers = writes.map(({ command, idempotency, context = shared }) => {
      try {
        return isReady
          ? this.#execute(writes.length > 1 ? joint : router, command, context, idempotency)
          : this.execute(command, context, idempotency);
      } catch (error) {
        return Promise.reject(error);
      }
    });
    joint.send();
    return answers;
  }

  /** Passes an allowed command to `router` before it returns, if this node is ready. */
  #execute(
    router: Pick<Router, "execute">,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    if (isSliding(command) && !hasFeature(this.#options.router.featureLevel, "sliding_expiry")) {
      throw upgradePending("a touch that returns its key, or is part of a transaction,");
    }
    const route =
      this.#options.coordinate(command, idempotency !== null) ?? routingKeyOf(this.map, command);
    return this.checker.run(ruleOf(command), context, (present) => {
      const { user } = present.principal;
      const key = idempotency && { ...idempotency, key: keyOfUser(user, idempotency.key) };
      const own =
        command.type === "acknowledge"
          ? { ...command, idempotencyKey: keyOfUser(user, command.idempotencyKey) }
          : command;
      const served =
        typeof route === "function"
          ? route(present, key)
          : this.#onOneShard(router, route, own, present, key);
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
    // An arc move may put the command's keys on different shards. It then needs a coordinator.
    return served.catch((error: unknown) => {
      const coordinated = isKeyMoving(error)
        ? this.#options.coordinate(command, idempotency !== null)
        : null;
      return coordinated === null ? Promise.reject(error) : coordinated(context, idempotency);
    });
  }

  /** Runs a query on the shard of `keys`, which are the names that it reads. */
  query<Type extends Query["type"]>(
    keys: readonly Uint8Array[],
    query: Query & { readonly type: Type },
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResultOf<Type>>> {
    const served = this.checker.run(ruleOf(query), context, (present) =>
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
    const { value } = await this.checker.run(ruleOf(query), context, (present) =>
      this.#options.router.queryShard(shard, query, consistency, present),
    );
    return value as QueryResultOf<Type>;
  }

  /** Rejects if `execute` would refuse a command at once. The node must be ready. */
  async check(command: Command, context: RequestContext): Promise<void> {
    if (this.#options.coordinate(command, false) === null) {
      routingKeyOf(this.map, command);
    }
    await this.checker.confirm(ruleOf(command), context);
  }

  /** Rejects if the client may not run a query. The node must be ready. */
  async checkQuery(query: Query, context: RequestContext): Promise<void> {
    await this.checker.confirm(ruleOf(query), context);
  }

  /** Runs a step of an upload. The audit log has only denied steps, and the put at the end. */
  async executeStep(
    command: LargeCommand,
    context: RequestContext,
  ): Promise<Served<CommandOutcome>> {
    const present = await this.checker.confirm(ruleOf(command), context);
    return this.#options.router.execute(routingKeyOfLarge(command), command, present, null);
  }

  /** Like `executeStep`, for the reads of uploads and downloads. */
  async queryStep<Type extends "get" | "chunk">(
    query: Extract<Query, { type: "get" | "chunk" }> & { readonly type: Type },
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResultOf<Type>>> {
    const present = await this.checker.confirm(ruleOf(query), context);
    const key = "index" in query ? routingKeyOfLarge(query) : query.key;
    const served = await this.#options.router.query(key, query, consistency, present);
    return served as Served<QueryResultOf<Type>>;
  }

  acquireLock(request: LockRequest, context: RequestContext): Promise<Served<CommandOutcome>> {
    const rule = { ...ruleOf({ type: "lock", lock: request.lock }), name: "lock_acquire" };
    return this.checker.runWaiting(rule, context, request, (gone, present) => {
      const { user } = present.principal;
      const given = request.idempotency ?? null;
      const idempotency = given && { ...given, key: keyOfUser(user, given.key) };
      return this.#options.locks.acquire({ ...request, gone, idempotency }, present);
    });
  }

  async watch(request: WatchRequest, context: RequestContext): Promise<WatchStream> {
    return this.#options.access.isUnsure || isRestoring(this.#options.restore())
      ? this.#watchLater(request, context)
      : this.#watch(request, context);
  }

  async *#watchLater(request: WatchRequest, context: RequestContext): WatchStream {
    await this.readiness.wait(context);
    yield* await this.#watch(request, context);
  }

  #watch(request: WatchRequest, context: RequestContext): Promise<WatchStream> {
    const { filter } = request;
    const rule: OperationRule = {
      name: "watch",
      targets: () => targetsOfWatch(filter),
      check: (principal) => authorizeWatch(principal, filter),
    };
    return this.checker.runWatch(rule, context, (lost) =>
      this.#options.watches.watch({ ...request, lost }),
    );
  }
}

function isSliding(command: Command): boolean {
  return command.type === "transaction"
    ? [...command.success, ...command.failure].some(({ type }) => type === "touch")
    : command.type === "touch" && command.wantRecord === true;
}

function ruleOf(operation: Command | Query): OperationRule {
  return {
    name: operation.type,
    targets: () => targetsOf(operation),
    check: (principal) => authorize(principal, operation),
  };
}
