import { chooseHistory, surveyArchive } from "../../../storage/backup/archive.ts";
import {
  type Chain,
  chainIn,
  segmentManifest,
  segmentTarget,
} from "../../../storage/backup/chains.ts";
import { nextStep, type Step } from "../../../storage/backup/continuous/next-step.ts";
import { openSegment } from "../../../storage/backup/continuous/open-segment.ts";
import { newestPoint, type Point } from "../../../storage/backup/continuous/points.ts";
import {
  batchesOf,
  checkSuccessor,
  outlineOf,
} from "../../../storage/backup/continuous/read-segments.ts";
import type { BackupKey } from "../../../storage/backup/encryption.ts";
import { BackupError, hasCode } from "../../../storage/backup/failure.ts";
import { type Backup, type RecordBatch, verifyBackup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records.ts";
import type { Target } from "../../../storage/backup/target.ts";
import { Exit, exitCodes } from "../failure.ts";
import { type Change, changeOfSegments, outlineAfter } from "./standby-changes.ts";
import { isWhole, type Place, type Standby } from "./standby-steps.ts";

/** A step whose segments have been read. */
export type Plan =
  | Exclude<Step, { type: "segments" }>
  | { readonly type: "segments"; readonly last: number; readonly change: Change };

/** Size of the records that stay in memory, so that a change needs no target once it has begun. */
const heldBytesMax = 16 * 1024 * 1024;
/** Precedes the chain of a standby that a promotion has brought to a backup without segments. */
const backupChain = "backup-";

/** The target of a standby. It finds and reads what the standby lacks, and changes nothing. */
export class StandbySource {
  /** The name by which `promote` shall find the target. */
  readonly name: string;
  readonly #target: Target;
  readonly #options: { readonly keys: readonly BackupKey[] };
  readonly #damaged: { readonly chain: string; readonly number: number }[] = [];
  /** The outline of the state at a place. */
  #known: { readonly place: string; readonly outline: readonly BackupRecord[] } | null = null;

  constructor(target: Target, name: string, keys: readonly BackupKey[]) {
    [this.#target, this.name, this.#options] = [target, name, { keys }];
  }

  /** Resolves to the newest point with segments of the history that an empty cluster wants. */
  async newest(given: string | undefined, ownId?: string): Promise<Point> {
    const archive = await surveyArchive(this.#target, this.#options);
    const history = chooseHistory(archive, { given, ownId, isWhole: true });
    const point = newestPoint(history, { needsChain: true });
    if (point === null) {
      const why = `${this.#target.name} has no continuous backup with a base`;
      throw new Exit(exitCodes.notFound, `${why}; see --backup-continuous. Nothing was changed.`);
    }
    return point;
  }

  /** Finds the next step of a follower. `given` chooses a history if descent leaves that open. */
  async plan(standby: Standby, given: string | undefined): Promise<Plan> {
    const plan = await this.#plan(standby, false);
    if (plan.type !== "blocked" || plan.isNewest || given === undefined) {
      return plan;
    }
    const point = await this.newest(given);
    return point.chain?.name === standby.chain ? plan : { type: "gap", point, reason: plan.reason };
  }

  /** Finds the next step of a promotion. Throws if none leads on, but the standby must not open. */
  async planPromotion(standby: Standby, allowsOlder: boolean): Promise<Plan> {
    const mayStay = allowsOlder && isWhole(standby);
    const plan = await this.#plan(standby, true).catch((error: unknown): Plan => {
      if (mayStay && hasCode(error, "key")) {
        return { type: "blocked", reason: error.message, isNewest: false };
      }
      throw error;
    });
    if (plan.type === "gap" && mayStay) {
      return {
        type: "blocked",
        reason: "the target has a newer state after a gap",
        isNewest: false,
      };
    }
    if (plan.type === "blocked" && !mayStay && !(plan.isNewest && isWhole(standby))) {
      const advice =
        "\nTo open the state that it has, add --allow-older, or --without-target if the target is gone.";
      throw new Error(
        `the standby cannot reach the newest point: ${plan.reason}${isWhole(standby) ? advice : ""}`,
      );
    }
    return plan;
  }

  async #plan(standby: Standby, isThorough: boolean): Promise<Plan> {
    const chain = standby.chain.replace(backupChain, "");
    const applied = chain === standby.chain ? standby.applied : 0;
    let fault: { readonly number: number; readonly error: BackupError } | null = null;
    for (;;) {
      const options = {
        ...this.#options,
        isThorough,
        unreadable: fault?.number,
        damaged: this.#damaged,
      };
      const step = await nextStep(this.#target, { chain, applied }, options);
      if (step.type === "segments" && step.last >= standby.applying) {
        const read = await this.#read(step.chain, applied, step.last);
        if ("change" in read) {
          return { type: "segments", last: step.last, change: read.change };
        }
        fault = read;
      } else if (step.type === "gap" || applied === 0) {
        return step as Plan;
      } else if (fault?.error.code === "key") {
        throw fault.error;
      } else if (isWhole(standby)) {
        return step as Plan;
      } else {
        // Segments of which the standby has a part are lost. Only a difference takes that back.
        return (await nextStep(this.#target, { chain, applied: 0 }, options)) as Plan;
      }
    }
  }

  /** Resolves to the change of some segments, or to the first of them that is unreadable. */
  async #read(chain: Chain, applied: number, last: number) {
    const faults = new Map<number, BackupError>();
    const held = new Map<number, Backup>();
    let heldBytes = 0;
    const blame =
      (number: number) =>
      (error: unknown): never => {
        if (error instanceof BackupError && error.code !== "target") {
          faults.set(number, error);
        }
        throw error;
      };
    const open = async (number: number): Promise<Backup> => {
      const segment =
        held.get(number) ?? (await openSegment(chain, number, this.#options).catch(blame(number)));
      const { manifest } = segment;
      const batches = async function* (): AsyncGenerator<RecordBatch> {
        try {
          yield* segment.batches();
        } catch (error) {
          blame(number)(error);
        }
      };
      if (held.has(number) || heldBytes + manifest.record_bytes > heldBytesMax) {
        return { manifest, batches };
      }
      heldBytes += manifest.record_bytes;
      const all: RecordBatch[] = [];
      for await (const batch of batches()) {
        all.push(batch);
      }
      held.set(number, { manifest, batches: () => each(all) });
      return open(number);
    };
    try {
      const before = await segmentManifest(chain, applied);
      await open(applied + 1)
        .then(({ manifest }) =>
          checkSuccessor(before instanceof BackupError ? null : before, manifest),
        )
        .catch(blame(applied + 1));
      return { change: await changeOfSegments({ first: applied + 1, last, open }) };
    } catch (error) {
      const number = Math.min(...faults.keys());
      return { number, error: faults.get(number) ?? blame(number)(error) };
    }
  }

  /** Checks the segments that a point needs. Resolves to whether it finds new damage. */
  async findsDamage({ chain, first, last, bases: [base] }: Point): Promise<boolean> {
    const count = this.#damaged.length;
    for (let number = last; chain !== null && number >= first; number--) {
      const found = await verifyBackup(segmentTarget(chain, number), this.#options).catch(
        (error: unknown) => (isDamage(error) ? null : Promise.reject(error)),
      );
      if (
        found === null &&
        !this.#damaged.some((it) => it.chain === chain.name && it.number === number)
      ) {
        this.#damaged.push({ chain: chain.name, number });
      }
      if ((found?.lowest_revision ?? Infinity) <= (base?.manifest.lowest_revision ?? 0)) {
        break;
      }
    }
    return this.#damaged.length > count;
  }

  /** Notes the outline of a state that the standby has reached. */
  remember(place: Place, outline: readonly BackupRecord[]): void {
    this.#known = { place: nameOf(place), outline };
  }

  /** Resolves to the outline of a whole standby, or to null if its segment is lost. */
  async outlineAt(standby: Standby): Promise<readonly BackupRecord[] | null> {
    const chain = chainIn(this.#target, standby.chain);
    if (this.#known?.place !== nameOf(standby) && chain !== null) {
      try {
        const segment = await openSegment(chain, standby.applied, this.#options);
        const outline = outlineAfter(await outlineOf(segment.manifest, batchesOf(segment)));
        this.remember(standby, outline);
      } catch (error) {
        if (!isDamage(error)) {
          throw error;
        }
      }
    }
    return this.#known?.place === nameOf(standby) ? this.#known.outline : null;
  }
}

/** Returns the place of a point. `chain` is that from which a standby comes. */
export function placeOf(point: Point, chain = ""): Place {
  return point.chain === null
    ? { chain: backupChain + chain.replace(backupChain, ""), applied: 1, applying: 1 }
    : { chain: point.chain.name, applied: point.last, applying: point.last };
}

function isDamage(error: unknown): boolean {
  return hasCode(error, "missing") || hasCode(error, "damaged");
}

function nameOf({ chain, applied }: Place): string {
  return `${chain}/${applied}`;
}

async function* each<T>(items: readonly T[]): AsyncGenerator<T> {
  yield* items;
}
