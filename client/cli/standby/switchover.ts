/**
 * A switchover moves the writes from a source to its standby without a loss. It closes the source,
 * waits for its final segment, and opens the standby only at exactly that segment.
 *
 * An undo and a promotion cannot both succeed. The promotion takes the standby over, and then
 * checks that the source is still closed. The undo marks the source first, and then ends any
 * promotion. So one of them always sees the other.
 */
import { chainName } from "../../../storage/backup/archive/chains.ts";
import { advised } from "../base/advice.ts";
import { refusal } from "../base/failure.ts";
import { roles } from "./replicator-states.ts";
import { type Closing, isWhole, type SegmentEnd, type Standby } from "./standby-client.ts";
import { asExit } from "../backup/arguments.ts";

/** The cluster that gives up its writes. Each read has all changes that were made before it. */
export interface SourceSide {
  readonly id: string;
  readonly read: () => Promise<Closing | null>;
  readonly change: (
    action: "close" | "complete" | "undo" | "open",
    closing: Pick<Closing, "standby_id" | "number">,
  ) => Promise<Closing>;
  /** Throws unless its continuous backup works. */
  readonly check: () => Promise<void>;
}

/** The cluster that takes over. */
export interface StandbySide {
  readonly id: string;
  readonly read: () => Promise<{ standby: Standby | null; promotedAt: SegmentEnd | null }>;
  /** Throws if a promotion would fail, or would take long although the source is still open. */
  readonly check: (standby: Standby, isSourceOpen: boolean) => Promise<void>;
  /** Takes the standby over, applies all segments, awaits `confirm`, and opens it in that run. */
  readonly promote: (confirm: (standby: Standby) => Promise<Closing>) => Promise<void>;
  /** Ends the run that has the standby, unless another one has replaced it. */
  readonly release: (standby: Standby) => Promise<void>;
}

/** The dependencies of `Switchover`, which a simulator can replace. */
export interface SwitchoverOptions {
  readonly source: SourceSide;
  readonly standby: StandbySide;
  readonly sleep: (ms: number) => Promise<void>;
  readonly note: (text: string) => void;
}

/** The polls of the source while its final segment is stored, which take about 30 seconds. */
const polls = { count: 300, pauseMs: 100 };
const releasesMax = 20;

/** Runs, checks or undoes a switchover. server/control/restore/README.md lists its phases. */
export class Switchover {
  readonly #options: SwitchoverOptions;

  constructor(options: SwitchoverOptions) {
    this.#options = options;
  }

  /** Throws if the switchover must not begin or go on. Resolves to whether the standby is open. */
  async check(isDryRun = false): Promise<boolean> {
    const { source, standby } = this.#options;
    // In this order, the record has the final segment if a switchover has promoted the standby.
    const { standby: found, promotedAt } = await standby.read();
    const closing = await this.#closing();
    if (closing?.phase === "switched" || (closing && promotedAt && reaches(promotedAt, closing))) {
      return true;
    }
    if (promotedAt !== null && closing !== null && closing.phase !== "opening") {
      throw new PromotedEarly();
    }
    if (found === null || !this.#follows(found)) {
      throw refusal(`the cluster ${standby.id} is no standby of the cluster ${source.id}`);
    }
    const isSourceOpen = closing === null || closing.phase === "opening";
    if (isSourceOpen) {
      await source.check();
    }
    // A real run goes on with a closed source, so that its failure opens that again.
    if (isSourceOpen || isDryRun) {
      await standby.check(found, isSourceOpen);
    }
    return false;
  }

  /** Makes a switchover, or completes one. After a failure, it opens the source if that is safe. */
  async run(): Promise<Closing> {
    const { source, standby, note } = this.#options;
    if (!(await this.check())) {
      try {
        await source.change("close", { standby_id: standby.id, number: 0 });
        note("The source is closed for writes.");
        const { chain, segment } = await this.#final();
        note(`Its last change is in the segment ${chain}/${segment}.`);
        await standby.promote((found) => this.#confirm(found));
      } catch (error) {
        const outcome = await this.undo().then(
          () => "The switchover is undone: the source takes writes.",
          (cause: unknown) => (cause instanceof PromotedEarly ? cause.message : unfinished),
        );
        throw advised(asExit(error), outcome);
      }
    }
    const complete = async () =>
      source.change("complete", (await this.#closing()) ?? throwOvertaken());
    return complete().catch((error: unknown) => {
      throw advised(error, "The standby takes writes. Run the command again to tell the source.");
    });
  }

  /** Opens the source again. Throws if the standby takes writes, or could ever begin to. */
  async undo(): Promise<void> {
    const { source, standby } = this.#options;
    const found = await this.#closing();
    if (found === null) {
      return;
    }
    // From now on, no promotion passes `#confirm`. One that has passed it has the standby.
    const closing =
      found.phase === "switched" ? throwTooLate() : await source.change("undo", found);
    for (let tries = 0; closing.phase === "undoing"; tries++) {
      const { standby: now, promotedAt } = await standby.read();
      const openedAt = now?.needs_records === false ? endOf(now) : promotedAt;
      if (openedAt !== null) {
        // Another command may have closed the source again, and promoted the standby after that.
        if (reaches(openedAt, (await this.#closing()) ?? closing)) {
          throwTooLate();
        }
        throw new PromotedEarly();
      } else if (now === null || !this.#follows(now)) {
        throw new Error(
          `the cluster ${standby.id} is no standby of this one any more. If it takes no writes, add --without-standby`,
        );
      } else if (now.run?.startsWith(roles.promotion) !== true) {
        break;
      } else if (tries === releasesMax) {
        throw new Error("a promotion keeps taking the standby over: stop it first");
      } else {
        await standby.release(now);
      }
    }
    await source.change("open", closing);
  }

  /** Resolves to null if the source takes writes. Throws if it is closed for another standby. */
  async #closing(): Promise<Closing | null> {
    const { source, standby } = this.#options;
    const closing = await source.read();
    if (closing === null || closing.phase === "open") {
      return null;
    }
    if (closing.standby_id !== standby.id && closing.phase !== "opening") {
      throw refusal(
        `the source is closed for a switchover to the cluster ${closing.standby_id}, not to ${standby.id}`,
      );
    }
    // The source has closed itself at the mark of a promotion.
    if (closing.phase === "switched" && closing.final === undefined) {
      throw new PromotedEarly();
    }
    return closing;
  }

  #follows({ chain }: Standby): boolean {
    return chain.includes(chainName(this.#options.source.id, 0).slice(0, -1));
  }

  async #final(): Promise<SegmentEnd> {
    for (let left = polls.count; left > 0; left--) {
      const closing = await this.#closing();
      if (closing?.phase !== "closing" && closing?.phase !== "closed") {
        throwOvertaken();
      }
      if (closing.phase === "closed" && closing.final !== undefined) {
        return closing.final;
      }
      await this.#options.sleep(polls.pauseMs);
    }
    throw new Error("the source has not stored its last changes in time; see `flotilla status`");
  }

  /** Throws unless the standby, which this command has taken over, may open. */
  async #confirm(standby: Standby): Promise<Closing> {
    const closing = await this.#closing();
    if (closing?.phase !== "closed") {
      throwOvertaken();
    }
    if (!isWhole(standby) || !reaches(endOf(standby), closing)) {
      throw new Error(
        `the target has brought the standby to ${standby.chain}/${standby.applied}, which is not the last segment of the source`,
      );
    }
    return closing;
  }
}

/** The advice for a switchover that has stopped halfway. */
export const unfinished =
  "The source may be closed for writes. Run the command again, or add --undo to go back.";

/** Neither going on nor going back is safe, so the operator must choose a cluster. */
class PromotedEarly extends Error {
  constructor() {
    super(
      [
        "`flotilla promote` has opened the standby, so it may lack the last writes of the source, and may have writes of its own. The source stays closed.",
        "To keep the standby, complete `flotilla promote` if it was interrupted, and send all clients there. `flotilla export` still reads the keys of the source.",
        "To keep the source, stop all nodes of the standby for good, and then run `flotilla switchover --undo --without-standby`.",
      ].join("\n"),
    );
  }
}

function endOf({ chain, applied: segment, stamp = "" }: Standby): SegmentEnd {
  return { chain, segment, stamp };
}

/** Returns whether a state is that of the final segment. The source writes no later one. */
function reaches({ chain, stamp }: SegmentEnd, { final }: Closing): boolean {
  return final?.chain === chain && stamp === final.stamp;
}

function throwOvertaken(): never {
  throw new Error("another command has undone or completed this switchover");
}

function throwTooLate(): never {
  throw new Error(
    "the standby has been promoted, and may have taken writes, so the source stays closed. Run the command without --undo to complete the switchover",
  );
}
