import { isRestoring, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import type { AccessControl } from "../../base/access/access-control.ts";
import { notSureYet } from "../../base/access/authorize.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import { restoreIncomplete } from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { Timers } from "../../base/runtime/timers.ts";

/** The dependencies of `Readiness`. */
export interface ReadinessOptions {
  readonly router: { readonly hasTable: boolean };
  /** Resolves when the router has its first table. */
  readonly known: Promise<unknown>;
  readonly access: Pick<AccessControl, "catchUp" | "isUnsure">;
  /** Returns the latest restore that this node knows, or null. */
  readonly restore: () => RestoreMark | null;
  /** Returns whether a recovery may have taken shards back to before a switchover closed them. */
  readonly mayLackGates?: () => boolean;
  /** Returns a promise while the cluster checks whether a standby replaced it during an outage. */
  readonly hold?: () => Promise<void> | null;
  readonly clock: () => number;
  readonly timers: Timers;
}

/** Decides whether this node may serve clients yet, and lets their requests wait until it may. */
export class Readiness {
  readonly #options: ReadinessOptions;

  constructor(options: ReadinessOptions) {
    this.#options = options;
  }

  /** Whether `wait` would resolve at once. */
  get isReady(): boolean {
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
  async wait(context: RequestContext): Promise<void> {
    const { router, known, access, restore } = this.#options;
    if (!router.hasTable) {
      await this.inTime(known, context);
    }
    if (!router.hasTable) {
      throw notStarted();
    }
    const hold = this.#options.hold?.();
    if (hold && (await this.inTime(hold, context)) === null) {
      throw new ServiceError(
        "starting",
        "the cluster is checking whether a standby has replaced it",
      );
    }
    // The restore or the switchover may have ended a moment ago.
    if (!this.isReady) {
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
  inTime<T>(work: Promise<T>, { deadlineMs }: RequestContext): Promise<T | null> {
    const { clock, timers } = this.#options;
    const tooLate = Promise.withResolvers<null>();
    const timer = timers.after(Math.max(1, deadlineMs - clock()), () => tooLate.resolve(null));
    return Promise.race([work, tooLate.promise]).finally(() => timer.cancel());
  }
}

/** Returns the context for a write. Only reads are allowed on a closed cluster. */
export function asWrite(context: RequestContext): RequestContext {
  return context.allowsClosed === true ? { ...context, allowsClosed: false } : context;
}
