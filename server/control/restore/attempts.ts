import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import {
  awaitsRestore,
  isRestoring,
  type RestoreMark,
} from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { RestoreMarks } from "./marks.ts";
import { ownOf } from "./next-mark.ts";
import { mustSettle, type Settlement, type SettlementOptions } from "./settlement.ts";
import { superseded } from "./shard-work.ts";

/** Interval at which a running attempt changes the mark. */
const heartbeatMs = 1000;
/** Time without a change of the mark after which an attempt counts as interrupted. */
const silenceMs = 3000;
const pollMs = 250;

interface TakenOver {
  /** The mark that must have stayed as it is. */
  readonly silent: RestoreMark | null;
  readonly later: WritingContext;
}

/** Lets one attempt at a time act on the mark, and none from before a recovery. */
export class RestoreAttempts {
  readonly #options: SettlementOptions;
  readonly #marks: RestoreMarks;
  readonly #settlement: Settlement;
  #heartbeatAtMs = -Infinity;

  constructor(options: SettlementOptions, marks: RestoreMarks, settlement: Settlement) {
    this.#options = options;
    this.#marks = marks;
    this.#settlement = settlement;
  }

  /** The term of the last recovery. */
  get era(): number {
    return this.#settlement.era;
  }

  /** Like `RestoreMarks.read`, but throws if only the settlement may act on the mark. */
  async read(): Promise<RestoreMark | null> {
    return this.#settled(await this.#marks.read());
  }

  /** Returns the mark after the settlement has ended a restore from before a recovery. */
  async settledMark({ deadlineMs, writes }: WritingContext): Promise<RestoreMark | null> {
    if (!this.#isUnsettled(await this.#marks.read())) {
      return this.#options.mark();
    }
    writes?.note();
    await this.#settlement.settle(deadlineMs);
    return this.#settled(await this.#marks.read());
  }

  #isUnsettled(mark: RestoreMark | null): boolean {
    const recovery = this.#options.recovery();
    return recovery !== null && isRestoring(mark) && mustSettle(mark, recovery);
  }

  /** Returns its argument. Throws if only the settlement may act on this mark. */
  #settled(mark: RestoreMark | null): RestoreMark | null {
    if (this.#isUnsettled(mark)) {
      const detail =
        "a recovery has interrupted the restore, and the cluster is ending it; when `flotilla status` shows no restore, try again";
      throw new ServiceError("cluster_refuses", detail);
    }
    return mark;
  }

  /** Like `RestoreMarks.change`, but throws if only the settlement may act on the mark. */
  change(...[decide, ...rest]: Parameters<RestoreMarks["change"]>): Promise<RestoreMark> {
    return this.#marks.change((now) => decide(this.#settled(now)), ...rest);
  }

  /** Like `#awaitSilence`, but also returns a context whose deadline does not count the wait. */
  async takeOver(
    found: RestoreMark | null,
    run: string,
    context: WritingContext,
  ): Promise<TakenOver> {
    const { clock } = this.#options;
    const startedMs = clock();
    const silent = await this.#awaitSilence(found, run);
    return { silent, later: { ...context, deadlineMs: context.deadlineMs + clock() - startedMs } };
  }

  /** Gives another attempt time to change the mark. Returns the mark that must have stayed. */
  async #awaitSilence(found: RestoreMark | null, run: string): Promise<RestoreMark | null> {
    const { clock, timers } = this.#options;
    if (!isRestoring(found) || awaitsRestore(found) || found.run === run) {
      return found;
    }
    // The last requests of an interrupted attempt may still be on their way.
    await pause(timers, heartbeatMs);
    const mark = this.#options.mark();
    const last = isRestoring(mark) && mark.attempt === found.attempt ? mark : found;
    const endMs = clock() + silenceMs;
    while (clock() < endMs && this.#options.mark()?.step === last.step) {
      await pause(timers, pollMs);
    }
    return last;
  }

  /** Returns the mark, and shows that its attempt is alive. Throws unless `run` is loading. */
  async continue(run: string, records: readonly BackupRecord[]): Promise<RestoreMark> {
    const { clock } = this.#options;
    const isOwn = (mark: RestoreMark | null) => mark?.run === run && mark.phase === "loading";
    const mark = this.#settled(
      isOwn(this.#options.mark()) ? this.#options.mark() : await this.#marks.read(),
    );
    if (mark === null || !isOwn(mark)) {
      throw superseded();
    }
    // This node may not know yet that the restore has become a standby.
    const isBehind = mark.standby === undefined && records.some(({ type }) => type === "drop");
    refuseDrops(isBehind ? await this.#marks.read() : mark, records);
    if (clock() - this.#heartbeatAtMs >= heartbeatMs) {
      this.#heartbeatAtMs = clock();
      // The answer does not matter: if the mark has changed, another node has done the same.
      const next = { ...mark, step: mark.step + 1 };
      await this.#options.propose({ type: "restore", mark: next, access: null });
    }
    return mark;
  }

  /** Moves an attempt to the next phase, unless a repetition of the request has moved it on. */
  advance(
    mark: RestoreMark,
    from: RestoreMark["phase"],
    phase: RestoreMark["phase"],
  ): Promise<RestoreMark> {
    return this.change((now) => {
      const own = ownOf(now, mark);
      return own.phase === from ? { ...own, phase } : own;
    });
  }
}

/** Throws if records that delete keys are sent to a cluster that is no standby. */
export function refuseDrops(mark: RestoreMark | null, records: readonly BackupRecord[]): void {
  if (mark?.standby === undefined && records.some(({ type }) => type === "drop")) {
    throw new ServiceError("bad_request", "only a standby takes records of the type drop");
  }
}
