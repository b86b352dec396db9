/**
 * Plans the next step of a standby from its target. A standby applies the segments that follow its
 * position. After a gap it takes the newest point, but only if that is certain to be later than its
 * own state. It goes back, or to another history, only if an option asks for that.
 */
import {
  type Archive,
  chooseHistory,
  type ClusterHistory,
  isNamed,
  ambiguousHistory,
  succeeds,
  scanArchive,
} from "../../../storage/backup/archive/archive.ts";
import {
  type Chain,
  chainIn,
  readSignOfLife,
  segmentManifest,
  segmentTarget,
} from "../../../storage/backup/archive/chains.ts";
import { nextStep, type ReplicationStep } from "../../../storage/backup/continuous/next-step.ts";
import {
  openSegment,
  batchesOf,
  checkSuccessor,
  outlineOf,
} from "../../../storage/backup/continuous/read-segments.ts";
import {
  backupsOfUnknownDescent,
  newestPoint,
  type RestorePoint,
} from "../../../storage/backup/continuous/points.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import {
  ArchiveRefusal,
  BackupError,
  hasCode,
} from "../../../storage/backup/targets/backup-error.ts";
import { clockSlackMs } from "../../../storage/backup/files/lineage.ts";
import type { Manifest } from "../../../storage/backup/files/manifest.ts";
import { type Backup, type RecordBatch, verifyBackup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { Exit, exitCodes, refusal } from "../base/failure.ts";
import { type StandbyChange, changeOfSegments, outlineAfter } from "./changes.ts";
import { type Closing, isWhole, type StandbyPosition, type Standby } from "./standby-client.ts";

/** A step whose segments have been read. */
export type PreparedStep =
  | Exclude<ReplicationStep, { type: "segments" }>
  | {
      readonly type: "segments";
      readonly last: number;
      readonly revision: number;
      readonly stamp: string | undefined;
      readonly change: StandbyChange;
    };

/** Size of the records that stay in memory, so that a change needs no target once it has begun. */
const heldBytesMax = 16 * 1024 * 1024;
/** Precedes the chain of a standby that a promotion has brought to a backup without segments. */
const backupChain = "backup-";
/** Pause of a replicator between two polls of its target. */
export const pollMs = 1000;
/** The most polls between two searches for a gap, and between two checks for ambiguity. */
const searchPolls = { gap: 30, rival: 300 };

/** A standby for which the last search has found nothing to do. */
interface IdleState {
  readonly position: string;
  plan: Extract<PreparedStep, { type: "current" | "blocked" | "diverged" }>;
  /** The polls since the source was last heard of, and the one that searches again. */
  polls: number;
  due: number;
}

/** The target of a standby. It finds and reads what the standby lacks, and changes nothing. */
export class StandbySource {
  /** The name by which `promote` shall find the target. */
  readonly name: string;
  readonly target: Target;
  readonly keys: readonly BackupKey[];
  readonly #damaged: { readonly chain: string; readonly number: number }[] = [];
  readonly #given: string | undefined;
  readonly #discard: string | undefined;
  /** The chain that is known to be in the history that the command means. */
  #confirmedChain = "";
  /** The outline of the state at a position. */
  #known: { readonly position: string; readonly outline: readonly BackupRecord[] } | null = null;
  #idle: IdleState | null = null;
  #pollsUntilAmbiguityCheck = 0;
  /** The highest revision of a backup, if a survey has found only the standby's history. */
  #backupRevision = Infinity;

  /**
   * `given` is the text of `--cluster`, and `discard` that of `--discard`. The latter names one
   * state, so it has no effect on any later one.
   */
  constructor(
    target: Target,
    name: string,
    keys: readonly BackupKey[],
    given?: string,
    discard?: string,
  ) {
    this.target = target;
    this.name = name;
    this.keys = keys;
    this.#given = given;
    this.#discard = discard;
  }

  /** Resolves to the newest point with segments of the history that an empty cluster wants. */
  async newest(ownId?: string): Promise<RestorePoint> {
    const choice = { given: this.#given, ownId, isWhole: true };
    const history = chooseHistory(await this.#survey(), choice);
    // A standby may share the target, and store its first backup before its source does.
    if (history.clusterId === ownId && this.#given === undefined) {
      const why = `${this.target.name} has only backups of this cluster itself`;
      throw refusal(`${why}, and none of a source`, exitCodes.notFound);
    }
    return this.#newestOf(history, true);
  }

  /** Resolves to the newest point of the cluster that has taken over in a switchover. */
  async newestAfter({ standby_id: id, final }: Closing): Promise<RestorePoint> {
    const archive = await this.#survey();
    const given = this.#given ?? id;
    const isKnown = this.#given !== undefined || archive.histories.some((it) => isNamed(it, id));
    const point =
      isKnown &&
      newestPoint(chooseHistory(archive, { given, isWhole: true }), { needsChain: true });
    // Until its new chain has a base, the newest point is one from before the promotion.
    if (!point || ((await this.positionOf(point)).revision ?? 0) <= Number(final?.revision)) {
      const what = `continuous backup of the cluster ${id} since its promotion`;
      throw new Exit(exitCodes.notFound, `${this.target.name} has no ${what} yet.`);
    }
    return point;
  }

  #survey(): Promise<Archive> {
    const options = { keys: this.keys, damaged: this.#damaged, cluster: this.#given };
    return scanArchive(this.target, options);
  }

  #newestOf(history: ClusterHistory, needsChain: boolean): RestorePoint {
    const point = newestPoint(history, { needsChain });
    if (point === null) {
      const why = `${this.target.name} has no continuous backup with a base`;
      throw refusal(`${why}; see --backup-continuous`, exitCodes.notFound);
    }
    return point;
  }

  /**
   * Finds the next step of a replicator. Lists cost money in a bucket, so it searches only if a
   * segment has come, or at growing intervals while the source is silent.
   */
  async plan(standby: Standby): Promise<PreparedStep> {
    const position = `${nameOf(standby)}-${standby.applying}@${standby.revision}`;
    const idle = this.#idle?.position === position ? this.#idle : null;
    if (idle !== null && !(await this.#poll(standby, idle)) && ++idle.polls < idle.due) {
      return idle.plan;
    }
    this.#idle = null;
    const plan = await this.#search(standby);
    if (plan.type !== "segments" && plan.type !== "gap") {
      const polls = idle?.polls ?? 0;
      const chain = idle === null && plan.type === "current" ? this.#chainOf(standby) : null;
      const end = chain && (await segmentManifest(chain, standby.applied));
      const pause = Math.max(Math.min(polls, searchPolls.gap), quietPolls(end));
      this.#idle = { position, plan, polls, due: polls + pause };
    }
    return plan;
  }

  /** Reads the sign of life. Resolves to whether the next segment exists. It lists no folder. */
  async #poll(standby: Standby, idle: IdleState): Promise<boolean> {
    const chain = this.#chainOf(standby);
    if (chain === null || idle.plan.type !== "current") {
      return false;
    }
    const sign = await readSignOfLife(chain, { keys: this.keys });
    const isOwn =
      sign?.number === standby.applied &&
      [0, sign.manifest.revision].includes(standby.revision ?? 0) &&
      [undefined, sign.manifest.lineage?.stamp].includes(standby.stamp);
    if (isOwn && sign.untilMs !== idle.plan.atMs) {
      idle.plan = { type: "current", atMs: sign.untilMs };
      idle.polls = 0;
      idle.due = quietPolls(sign.manifest);
    }
    return !((await segmentManifest(chain, standby.applied + 1)) instanceof BackupError);
  }

  /**
   * Resolves to the reason for which a promotion would ask for a choice, to "" if there is none,
   * or to null if this poll has not found out.
   */
  async ambiguity(standby: Standby): Promise<string | null> {
    if (this.#pollsUntilAmbiguityCheck-- > 0) {
      return null;
    }
    this.#pollsUntilAmbiguityCheck = searchPolls.rival;
    try {
      const fresh = new StandbySource(this.target, this.name, this.keys, this.#given);
      await fresh.#chooseHistory(standby, true, false);
      return "";
    } catch (error) {
      return error instanceof ArchiveRefusal ? error.message : null;
    }
  }

  async #search(standby: Standby): Promise<PreparedStep> {
    const plan = await this.#chooseHistory(standby, false, false);
    return plan ?? this.#planInHistory(standby, false, false);
  }

  /**
   * Returns the step to the history that `--cluster` names, or null if the standby is in it. Throws
   * if a promotion that wants the newest point finds a rival or a successor of its history.
   */
  async #chooseHistory(
    standby: Standby,
    isPromotion: boolean,
    allowsOlder: boolean,
  ): Promise<Extract<PreparedStep, { type: "gap" }> | null> {
    const given = this.#given;
    const wantsLatest = isPromotion && !allowsOlder;
    if (this.#confirmedChain === standby.chain || (given === undefined && !wantsLatest)) {
      return null;
    }
    const archive = await this.#survey();
    const chain = this.#chainOf(standby);
    // If the chain has expired, the standby may be of any branch of its cluster.
    const isSameCluster = (it: ClusterHistory) =>
      chain !== null && it.clusterId.startsWith(chain.cluster);
    const branches = archive.histories.filter(isSameCluster);
    // A cluster that only shares the target is no rival.
    const histories = archive.histories.filter(
      (it) =>
        given !== undefined || isSameCluster(it) || branches.some((each) => succeeds(it, each)),
    );
    if (branches.length === 1) {
      const revisions = branches.flatMap((it) =>
        it.backups.map(({ manifest }) => manifest.revision),
      );
      this.#backupRevision = Math.max(0, ...revisions);
    }
    const own = histories.find((it) => it.chains.some((each) => each.chain.name === chain?.name));
    // Only the name of a branch chooses it, because a service may always name its cluster.
    const mayBeOwn = (it: ClusterHistory) =>
      it.branch <= (chain?.number ?? 0) || it.clusterId.startsWith(given ?? "");
    const isOther = !(own ? [own] : branches.filter(mayBeOwn)).some((it) => isNamed(it, given));
    if (histories.length > 0 && (isOther || wantsLatest)) {
      const history = chooseHistory({ ...archive, histories }, { given, isWhole: true });
      if (!isOther && !isSameCluster(history)) {
        const why = `the newest history of ${this.target.name} is not that of the standby, which is in ${standby.chain}`;
        throw ambiguousHistory(why, histories);
      }
      const doubtful = wantsLatest ? backupsOfUnknownDescent(history) : [];
      if (doubtful.length > 0) {
        const lines = [
          "a backup that may be of another branch has a higher revision than the segments. Move it out of the target, or add --allow-older to apply only the segments that follow the standby's state:",
          ...doubtful.map(({ target, manifest }) => `  ${target.name}  ${manifest.taken_at}`),
        ];
        throw new ArchiveRefusal("ambiguous", lines.join("\n"));
      }
      if (isOther) {
        const point = this.#newestOf(history, !isPromotion);
        return { type: "gap", point, reason: `--cluster names the history ${history.name}` };
      }
    }
    this.#confirmedChain = standby.chain;
    return null;
  }

  /** Finds the next step in the standby's history. It goes back only where that is asked for. */
  async #planInHistory(
    standby: Standby,
    isPromotion: boolean,
    allowsOlder: boolean,
  ): Promise<PreparedStep> {
    // At a whole segment above all backups, another survey would find nothing.
    const isAtSegment = isWhole(standby) && !standby.chain.startsWith(backupChain);
    const isAbove = isAtSegment && (standby.revision || -1) >= this.#backupRevision;
    let plan = await this.#plan(standby, isPromotion && !isAbove);
    if (plan.type === "gap" && !allowsOlder && !(await this.#isLater(plan.point, standby))) {
      const reason = isWhole(standby)
        ? "nothing shows that the newest point of the target is later than the state of the standby"
        : "the segments that the standby has begun are lost, and the newest point of the target is older than its state. `flotilla promote --allow-older` goes back to that point";
      plan = { type: "blocked", reason, isNewest: false };
    }
    const isStuck = plan.type === "diverged" || (plan.type === "blocked" && !plan.isNewest);
    if (isStuck && this.#discard === nameOf(standby)) {
      const given = this.#given ?? this.#chainOf(standby)?.cluster;
      const history = chooseHistory(await this.#survey(), { given, isWhole: true });
      const point = this.#newestOf(history, !isPromotion);
      return { type: "gap", point, reason: "--discard gives up the state of the standby" };
    }
    return plan.type === "diverged" ? { ...plan, reason: plan.reason + choicesOf(standby) } : plan;
  }

  /** Returns whether a point is certain not to precede the last whole state of a standby. */
  async #isLater(point: RestorePoint, standby: Standby): Promise<boolean> {
    const { applied, revision = 0, point_at: at } = standby;
    const order = point.chain && point.chain.number - (this.#chainOf(standby)?.number ?? 0);
    if (applied === 0 || (order !== null && order !== 0)) {
      return applied === 0 || (order ?? 0) > 0;
    }
    if (point.chain?.name === standby.chain) {
      return point.last >= applied;
    }
    if (revision === 0) {
      // Only from a whole segment has `nextStep` compared the revisions itself.
      return isWhole(standby) && !standby.chain.startsWith(backupChain);
    }
    // A past that the source has left may have higher revisions.
    const { revision: reached = 0 } = await this.positionOf(point);
    return reached >= revision && point.atMs >= Date.parse(at) - clockSlackMs;
  }

  #chainOf({ chain }: StandbyPosition): Chain | null {
    return chainIn(this.target, chain.replace(backupChain, ""));
  }

  /** Resolves to the position of a point. `from` is the chain from which a standby comes. */
  async positionOf(
    { chain, last, bases: [base] }: RestorePoint,
    from = "",
  ): Promise<StandbyPosition> {
    if (chain === null) {
      const name = backupChain + from.replace(backupChain, "");
      return { chain: name, applied: 1, applying: 1, revision: base?.manifest.revision ?? 0 };
    }
    const end = await segmentManifest(chain, last);
    if (end instanceof BackupError) {
      throw end;
    }
    return { chain: chain.name, applied: last, applying: last, ...endOf(end) };
  }

  /** Finds the next step of a promotion. Throws if none leads on, but the standby must not open. */
  async planPromotion(
    standby: Standby,
    allowsOlder: boolean,
  ): Promise<Exclude<PreparedStep, { type: "diverged" }>> {
    const chosen = await this.#chooseHistory(standby, true, allowsOlder);
    if (chosen !== null) {
      return chosen;
    }
    const mayStay = allowsOlder && isWhole(standby);
    const plan = await this.#planInHistory(standby, true, allowsOlder).catch(
      (error: unknown): PreparedStep => {
        if (mayStay && hasCode(error, "key")) {
          return { type: "blocked", reason: error.message, isNewest: false };
        }
        throw error;
      },
    );
    if (plan.type === "diverged" && mayStay) {
      return { type: "blocked", reason: "it may lack changes of the standby", isNewest: false };
    }
    if (plan.type === "diverged") {
      throw new ArchiveRefusal("ambiguous", `${plan.reason}.`);
    }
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

  async #plan(standby: Standby, isThorough: boolean): Promise<PreparedStep> {
    const chain = standby.chain.replace(backupChain, "");
    const applied = chain === standby.chain ? standby.applied : 0;
    let fault: { readonly number: number; readonly error: BackupError } | null = null;
    for (;;) {
      const options = {
        keys: this.keys,
        isThorough,
        given: this.#given,
        unreadable: fault?.number,
        damaged: this.#damaged,
      };
      const { applying, stamp, revision } = standby;
      const position = { chain, applied, applying, stamp, revision: revision || undefined };
      const step = await nextStep(this.target, position, options);
      if (step.type === "segments" && step.last >= standby.applying) {
        const read = await this.#read(step.chain, applied, step.last);
        if (read.found !== undefined) {
          return { type: "segments", last: step.last, ...read.found };
        }
        fault = read;
      } else if (step.type === "gap" || step.type === "diverged" || applied === 0) {
        return step as PreparedStep;
      } else if (fault?.error.code === "key") {
        throw fault.error;
      } else if (isWhole(standby)) {
        return step as PreparedStep;
      } else {
        // Segments of which the standby has a part are lost. Only a difference takes that back.
        return (await nextStep(this.target, { chain, applied: 0 }, options)) as PreparedStep;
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
        held.get(number) ??
        (await openSegment(chain, number, { keys: this.keys }).catch(blame(number)));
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
      const change = await changeOfSegments({ first: applied + 1, last, open });
      return { found: { change, ...endOf((await open(last)).manifest) } };
    } catch (error) {
      const number = Math.min(...faults.keys());
      return { number, error: faults.get(number) ?? blame(number)(error) };
    }
  }

  /** Checks the segments that a point needs. Resolves to whether it finds new damage. */
  async findsDamage({ chain, first, last, bases: [base] }: RestorePoint): Promise<boolean> {
    const count = this.#damaged.length;
    for (let number = last; chain !== null && number >= first; number--) {
      const found = await verifyBackup(segmentTarget(chain, number), { keys: this.keys }).catch(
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
  remember(position: StandbyPosition, outline: readonly BackupRecord[]): void {
    this.#known = { position: nameOf(position), outline };
  }

  /** Resolves to the outline of a whole standby, or to null if its segment is lost. */
  async outlineAt(standby: Standby): Promise<readonly BackupRecord[] | null> {
    const chain = chainIn(this.target, standby.chain);
    if (this.#known?.position !== nameOf(standby) && chain !== null) {
      try {
        const segment = await openSegment(chain, standby.applied, { keys: this.keys });
        const outline = outlineAfter(await outlineOf(segment.manifest, batchesOf(segment)));
        this.remember(standby, outline);
      } catch (error) {
        if (!isDamage(error)) {
          throw error;
        }
      }
    }
    return this.#known?.position === nameOf(standby) ? this.#known.outline : null;
  }
}

/** Returns the number of polls within which a living source stores a segment or a sign of life. */
function quietPolls(end: Manifest | BackupError | null): number {
  const intervalMs = end instanceof BackupError ? 0 : (end?.lineage?.interval_ms ?? 0);
  return Math.max(1, (2 * intervalMs) / pollMs);
}

/** Returns the revision and the stamp, by which a standby recognises a segment. */
function endOf({
  revision,
  lineage,
}: Manifest): Readonly<{ revision: number; stamp: string | undefined }> {
  return { revision, stamp: lineage?.stamp || undefined };
}

/** Returns the operator's choices for a standby whose source has diverged. */
function choicesOf(standby: Standby): string {
  const keep = isWhole(standby)
    ? "To keep them, stop the source and run `flotilla promote --without-target`. "
    : "";
  return `.\nThe source may lack changes that the standby has. ${keep}To give them up, add --discard ${nameOf(standby)}`;
}

function isDamage(error: unknown): boolean {
  return hasCode(error, "missing") || hasCode(error, "damaged");
}

function nameOf({ chain, applied }: StandbyPosition): string {
  return `${chain}/${applied}`;
}

async function* each<T>(items: readonly T[]): AsyncGenerator<T> {
  yield* items;
}
