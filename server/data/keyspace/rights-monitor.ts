import type { ServiceError } from "../../base/api/errors.ts";
import type { Principal } from "../../base/api/principal.ts";
import { clusterClosed } from "../../base/api/restores.ts";
import type { Timer, Timers } from "../../base/runtime/timers.ts";
import type { AccessControl } from "../../base/access/access-control.ts";
import { type Denial, refusalOf } from "../../base/access/authorize.ts";
import { isSuspended, recheckMs, suspended } from "../../base/access/revocation-bound.ts";

/** The right of a client to keep a request open: a watch, a long poll, a wait or a stream. */
export interface MonitoredGrant {
  /** Aborted when the client has lost the right. The reason is a `ServiceError` for it. */
  readonly lost: AbortSignal;
  /** Must be called when the request is over. */
  end(): void;
}

interface OpenGrant {
  principal: Principal;
  readonly check: (present: Principal) => Denial | null;
  readonly isClosed?: (() => boolean) | undefined;
  /** Whether it lasts although the node may have missed a revocation. */
  readonly isForOutages?: boolean;
  readonly abort: AbortController;
}

/**
 * Ends long-running requests as soon as their clients lose the rights for them. Clients lose rights
 * when a role or a user changes, and when a token is revoked or expires.
 *
 * Grants are checked periodically. A check costs almost nothing while the rights are unchanged, and
 * needs no timer for each token that will expire.
 */
export class RightsMonitor {
  readonly #access: Pick<AccessControl, "isLapsed" | "renewed">;
  readonly #timers: Timers;
  readonly #open = new Set<OpenGrant>();
  #timer: Timer | null = null;

  constructor(access: Pick<AccessControl, "isLapsed" | "renewed">, timers: Timers) {
    this.#access = access;
    this.#timers = timers;
  }

  /**
   * Opens a grant. It lasts as long as `check` returns null for the client's present rights, and
   * until `isClosed` says that the cluster is closed.
   */
  begin(
    principal: Principal,
    check: OpenGrant["check"],
    terms: Pick<OpenGrant, "isClosed" | "isForOutages"> = {},
  ): MonitoredGrant {
    const grant: OpenGrant = { principal, check, ...terms, abort: new AbortController() };
    this.#open.add(grant);
    this.#timer ??= this.#timers.after(recheckMs, () => this.#checkAll());
    return { lost: grant.abort.signal, end: () => this.#end(grant) };
  }

  #end(grant: OpenGrant): void {
    this.#open.delete(grant);
    if (this.#open.size === 0) {
      this.#timer?.cancel();
      this.#timer = null;
    }
  }

  #checkAll(): void {
    for (const grant of this.#open) {
      const error =
        this.#objection(grant) ?? (grant.isClosed?.() === true ? clusterClosed() : null);
      if (error !== null) {
        this.#open.delete(grant);
        grant.abort.abort(error);
      }
    }
    this.#timer =
      this.#open.size === 0 ? null : this.#timers.after(recheckMs, () => this.#checkAll());
  }

  #objection(grant: OpenGrant): ServiceError | null {
    if (grant.isForOutages !== true && isSuspended(this.#access, grant.principal)) {
      return suspended();
    }
    const present = this.#access.renewed(grant.principal);
    if (present === grant.principal) {
      return null;
    }
    grant.principal = present ?? grant.principal;
    return refusalOf(present, grant.check);
  }
}
