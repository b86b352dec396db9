import type { AccessControl } from "../../base/access/access-control.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import {
  type Denial,
  forbidden,
  noLongerValid,
  notConfirmed,
} from "../../base/access/authorize.ts";
import { type AccessTarget, deniedFirst } from "../../base/access/operation-keys.ts";
import { RefusalWait } from "../../base/access/refusal-wait.ts";
import { isSuspended, suspended } from "../../base/access/revocation-bound.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Principal } from "../../base/api/principal.ts";
import { clusterClosed, isOfClosedCluster } from "../../base/api/restores.ts";
import type { RequestContext, WatchStream } from "../../base/api/service.ts";
import { isRefusal } from "../../base/api/writes.ts";
import { asWrite, type Readiness } from "./readiness.ts";
import type { MonitoredGrant, RightsMonitor } from "./rights-monitor.ts";

/** The dependencies of a `RightsChecker`. */
export interface RightsCheckerOptions {
  readonly access: Pick<AccessControl, "catchUp" | "isLapsed" | "renewed">;
  /** Returns whether this node knows that the cluster is closed. */
  readonly isClosed?: () => boolean;
  readonly rightsMonitor: RightsMonitor;
  readonly audit: AuditLog;
}

/** The permissions that an operation needs, and how the audit log describes it. */
export interface OperationRule {
  readonly name: string;
  readonly targets: () => readonly AccessTarget[];
  readonly check: (principal: Principal) => Denial | null;
}

/** Runs an operation with the client's present rights. */
type CheckedRun<T> = (present: RequestContext) => Promise<T>;

/**
 * Checks the rights for each operation, and records the operation in the audit log.
 *
 * - Each operation is checked with the client's present rights. So a long request, such as a stream
 *   of keys, fails when the client loses its rights in the meantime.
 * - An operation is refused at its start only if the meta shard confirms the users and roles.
 * - Waits and watches end when the client loses its rights, or when the cluster closes.
 * - An operation that arrives while the node starts is checked when the node knows whether clients
 *   need a token.
 */
export class RightsChecker {
  readonly #readiness: Readiness;
  readonly #options: RightsCheckerOptions;
  readonly #rightsWait: RefusalWait;

  constructor(readiness: Readiness, options: RightsCheckerOptions) {
    this.#readiness = readiness;
    this.#options = options;
    this.#rightsWait = new RefusalWait(options.access, "rights");
  }

  /** Checks an operation, runs it with the client's present rights, and records its outcome. */
  run<T>(rule: OperationRule, context: RequestContext, run: CheckedRun<T>): Promise<T> {
    if (!this.#readiness.isReady || this.#options.audit.hasData) {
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
    run: CheckedRun<T>,
  ): Promise<T> {
    if (!this.#readiness.isReady) {
      await this.#readiness.wait(context);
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
      this.admit(
        rule,
        context,
        (await this.#readiness.inTime(this.#rightsWait.next(), context)) === true,
      )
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
    const entry = auditEntryOf(rule, context);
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
      audit.record({ ...auditEntryOf(rule, context), outcome: error === null ? "ok" : code });
    }
  }

  /** Like `run`, for an operation that may wait. It ends when the client loses the right to it. */
  runWaiting<T>(
    rule: OperationRule,
    context: RequestContext,
    { gone, waitMs }: { readonly gone: AbortSignal; readonly waitMs: number | null },
    run: (gone: AbortSignal, present: RequestContext) => Promise<T>,
  ): Promise<T> {
    return this.run(rule, asWrite(context), (present) =>
      (waitMs ?? 0) === 0 ? run(gone, present) : this.#wait(rule, present, gone, run),
    );
  }

  async #wait<T>(
    { check }: OperationRule,
    present: RequestContext,
    gone: AbortSignal,
    run: (gone: AbortSignal, present: RequestContext) => Promise<T>,
  ): Promise<T> {
    const { rightsMonitor, isClosed } = this.#options;
    const grant = rightsMonitor.begin(present.principal, check, { isClosed });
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
      // An error with an unknown outcome stays, because a lock or a place in its queue may remain.
      throw grant.lost.aborted && isRefusal(error) ? grant.lost.reason : error;
    } finally {
      grant.end();
    }
  }

  /** Checks and opens a watch. `lost` is aborted when the client loses the right to it. */
  async runWatch(
    rule: OperationRule,
    context: RequestContext,
    open: (lost: AbortSignal) => WatchStream,
  ): Promise<WatchStream> {
    const present = await this.confirm(rule, context);
    const { rightsMonitor, access, isClosed } = this.#options;
    if (isClosed?.() === true) {
      // An undone switchover may have reopened the cluster a moment ago.
      await access.catchUp();
      if (isClosed()) {
        throw clusterClosed();
      }
    }
    const grant = rightsMonitor.begin(present.principal, rule.check, { isClosed });
    try {
      const stream = open(grant.lost);
      this.#record(rule, present, null);
      return untilLost(stream, grant);
    } catch (error) {
      grant.end();
      throw error;
    }
  }
}

function auditEntryOf(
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
