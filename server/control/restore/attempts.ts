/**
 * Only one attempt of a restore acts on the mark at a time. A running attempt changes the mark
 * every second, as a heartbeat. Another attempt takes over only if the mark has not changed for
 * three seconds. An attempt from before a recovery cannot continue: the settlement ends it.
 */
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import {
  awaitsRestore,
  isRestoring,
  type RestoreMark,
} from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, ServiceError } from "../../base/api/errors.ts";
import type { WriteTracker, WritingContext } from "../../base/api/writes.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { type BesideMark, changeMark, type MarkChange, readMark } from "./marks.ts";
import { ownOf } from "./next-mark.ts";
import { mustSettle, type Settlement } from "./settlement.ts";
import { superseded } from "./shard-work.ts";

/** Interval at which a running attempt changes the mark. */
const heartbeatMs = 1000;
/** Time without a change of the mark after which an attempt counts as interrupted. */
const silenceMs = 3000;
const pollMs = 250;

/** Reads and changes the mark for the requests of a restore. */
export class RestoreAttempts {
  readonly #core: NodeCore;
  readonly #settlement: Settlement;
  #heartbeatAtMs = -Infinity;

  constructor(core: NodeCore, settlement: Settlement) {
    this.#core = core;
    this.#settlement = settlement;
  }

  /** Like `readMark`, but throws if only the settlement may act on the mark. */
  async read(): Promise<RestoreMark | null> {
    return this.#settled(await readMark(this.#core));
  }

  /** Returns the mark after the settlement has ended a restore from before a recovery. */
  async settledMark({ deadlineMs, writes }: WritingContext): Promise<RestoreMark | null> {
    if (!this.#isUnsettled(await readMark(this.#core))) {
      return this.#core.meta.restore;
    }
    writes?.markWritten();
    await this.#settlement.settle(deadlineMs);
    return this.#settled(await readMark(this.#core));
  }

  #isUnsettled(mark: RestoreMark | null): boolean {
    const { recovery } = this.#core.meta;
    return recovery !== null && isRestoring(mark) && mustSettle(mark, recovery);
  }

  /** Returns its argument. Throws if only the settlement may act on this mark. */
  #settled(mark: RestoreMark | null): RestoreMark | null {
    if (this.#isUnsettled(mark)) {
      const detail =
        "a recovery has interrupted the restore, and the cluster is ending it; when `flotilla status` shows no restore, try again";
      throw clusterRefuses(detail);
    }
    return mark;
  }

  /** Like `changeMark`, but throws if only the settlement may act on the mark. */
  change(decide: MarkChange, beside: BesideMark = {}, writes?: WriteTracker): Promise<RestoreMark> {
    return changeMark(this.#core, (now) => decide(this.#settled(now)), beside, writes);
  }

  /**
   * Gives another attempt time to change the mark. Returns the mark that must not have changed
   * since, and a context whose deadline does not count the wait.
   */
  async takeOver(found: RestoreMark | null, run: string, context: WritingContext) {
    const { clock } = this.#core.env;
    const startedMs = clock();
    const silent = await this.#awaitSilence(found, run);
    return { silent, later: { ...context, deadlineMs: context.deadlineMs + clock() - startedMs } };
  }

  async #awaitSilence(found: RestoreMark | null, run: string): Promise<RestoreMark | null> {
    const { clock, timers } = this.#core.env;
    if (!isRestoring(found) || awaitsRestore(found) || found.run === run) {
      return found;
    }
    // The last requests of an interrupted attempt may still be on their way.
    await pause(timers, heartbeatMs);
    const mark = this.#core.meta.restore;
    const last = isRestoring(mark) && mark.attempt === found.attempt ? mark : found;
    const endMs = clock() + silenceMs;
    while (clock() < endMs && this.#core.meta.restore?.step === last.step) {
      await pause(timers, pollMs);
    }
    return last;
  }

  /** Returns the mark, and shows that its attempt is alive. Throws unless `run` is loading. */
  async continue(run: string, records: readonly BackupRecord[]): Promise<RestoreMark> {
    const { clock } = this.#core.env;
    const isOwn = (mark: RestoreMark | null) => mark?.run === run && mark.phase === "loading";
    const mark = this.#settled(
      isOwn(this.#core.meta.restore) ? this.#core.meta.restore : await readMark(this.#core),
    );
    if (mark === null || !isOwn(mark)) {
      throw superseded();
    }
    // This node may not know yet that the restore has become a standby.
    const isBehind = mark.standby === undefined && records.some(({ type }) => type === "drop");
    refuseDrops(isBehind ? await readMark(this.#core) : mark, records);
    if (clock() - this.#heartbeatAtMs >= heartbeatMs) {
      this.#heartbeatAtMs = clock();
      // The answer does not matter: if the mark has changed, another node has done the same.
      const next = { ...mark, step: mark.step + 1 };
      await this.#core.meta.propose({ type: "restore", mark: next, access: null });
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
