/**
 * One round of continuous backup. A chain is a gapless series of segments (files of changes) that
 * continues a base (a full backup). The writer finds the chain's end in the target, and appends the
 * changes since then, or only a heartbeat ("sign of life") if there are none. If changes were lost,
 * or another cluster wrote the last segment, it throws a `Gap`, and the next round begins a new
 * chain.
 */
import { basename } from "node:path";
import { chainName, isSameSegment } from "../../../../storage/backup/archive/chains.ts";
import { allKeysOf } from "../../../../storage/backup/records/counts.ts";
import { hasCode } from "../../../../storage/backup/targets/backup-error.ts";
import {
  firstBranch,
  type Lineage,
  type BaseReference,
  type SegmentPosition,
  clockSlackMs,
  spansAfter,
} from "../../../../storage/backup/files/lineage.ts";
import type { BaseBackup } from "../../../../storage/backup/archive/timeline.ts";
import {
  noReservations,
  type SegmentReservation,
  withReservations,
} from "../../../../storage/commands/backup-ledger.ts";
import { isRestoring } from "../../../../storage/commands/restore-commands.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import { reservationOf, type Ancestry, findAncestry } from "./ancestry.ts";
import { type FeedSource, Gap } from "./feed-reader.ts";
import { holdsLocks } from "./held-locks.ts";
import { type SegmentPlan, SegmentWriter } from "./segment-writer.ts";
import { SignOfLifeWriter } from "./sign-of-life-writer.ts";
import {
  type ObservedCluster,
  forkGap,
  deletedNamespaces,
  gapAfter,
  isUnchanged,
  observeCluster,
} from "./observed-cluster.ts";
import type { StoredSegment, TargetArchive } from "./target-archive.ts";
import {
  awaitsFinal,
  type Closure,
  isClosedForWrites,
} from "../../../../storage/commands/closure.ts";

/** A new base is due once the changes exceed both this number and the keys of the last base. */
const changesPerBaseMin = 4_000_000;
/** Verifying that the chain is restorable (an "inspection") costs dozens of requests. */
const roundsPerInspection = 3;
/**
 * A token bucket for an idle cluster's reads of the target: its initial size, and refill per round.
 * With the three requests of a round, the total stays below 30,000 a day at the default interval.
 */
const idleReads = { first: 600, perRound: 0.235 };
/** A lineage drops deleted bases once it lists `tidy` of them, and live ones above `max`. */
const namedBases = { tidy: 32, max: 400 };
const marksMax = 32;

/** This cluster's latest backups, as the meta shard records them, if they exist in the target. */
interface OwnBackups {
  /** Identifies these entries of the ledger, so that a change of them is noticed. */
  readonly ledgerKey: string;
  readonly scheduled: BaseBackup | null;
  readonly manual: BaseBackup | null;
}

/** Returns whether the wall clock went back. A heartbeat would look stale, so a segment is due. */
function isClockBehind(
  { manifest: { lineage } }: StoredSegment,
  { takenAtMs }: ObservedCluster,
): boolean {
  return takenAtMs < (lineage?.spans.at(-1)?.until_ms ?? 0) - clockSlackMs;
}

/** Continues the chain of a cluster, while this node leads the meta shard or is a deputy. */
export class ChainWriter {
  /** Why the end of the chain cannot be restored from its base. Only a new base ends that. */
  damage: string | null = null;
  readonly #core: NodeCore;
  readonly #feeds: FeedSource;
  readonly #store: TargetArchive;
  readonly #signs: SignOfLifeWriter;
  readonly #isWriter: () => boolean;
  /** The highest number of a chain in the target. Null if the target must be read again. */
  #newestChain: number | null = null;
  #ancestry: Ancestry | null = null;
  #last: StoredSegment | null = null;
  /** The gap that has ended the chain, until the next one has begun. */
  #gap: Gap | null = null;
  #backups: OwnBackups | null = null;
  /** The base with which the last inspection found the chain restorable. */
  #confirmed: BaseBackup | null = null;
  #lost: readonly number[] | null = null;
  /** The rounds since the last inspection, and those of them that have checked the target. */
  #rounds = { all: 0, checked: 0 };
  /** The tokens left in the `idleReads` bucket. Any change in the cluster refills it. */
  #readBudget = idleReads.first;
  /** The monotonic time at which the last span ends. Null if another writer has ended it. */
  #spanEndMs: number | null = null;

  constructor(core: NodeCore, feeds: FeedSource, store: TargetArchive, isWriter: () => boolean) {
    this.#isWriter = isWriter;
    this.#core = core;
    this.#feeds = feeds;
    this.#store = store;
    this.#signs = new SignOfLifeWriter(core.env, store);
  }

  /** The last segment of the chain, or null if a new chain must begin. */
  get last(): StoredSegment | null {
    return this.#last;
  }

  /** Whether an inspection has confirmed that the end of the chain can be restored. */
  get isRestorable(): boolean {
    return this.#last !== null && this.#confirmed !== null;
  }

  get needsBase(): boolean {
    const base = this.#base?.manifest;
    const state = this.#last?.state;
    const changes = state?.baseRevision === base?.revision ? state?.changesSinceBase : 0;
    const keys = base ? allKeysOf(base.counts) : 0;
    const isOutgrown = (changes ?? 0) > Math.max(changesPerBaseMin, keys);
    const isCurrent = this.#backups?.ledgerKey === this.#ledgerKey;
    return state !== undefined && isCurrent && (base === undefined || isOutgrown);
  }

  /** The last scheduled backup, if the chain continues it. */
  get #base(): BaseBackup | null {
    const base = this.#backups?.scheduled ?? null;
    return this.damage === null && this.#isContinuedByChain(base) ? base : null;
  }

  #isContinuedByChain(base: BaseBackup | null): base is BaseBackup {
    return (base?.manifest.lowest_revision ?? -1) >= (this.#last?.state.firstRevision ?? Infinity);
  }

  get #ledgerKey(): string {
    const { scheduled, manual } = this.#core.meta.backups;
    return JSON.stringify([scheduled?.target, manual?.target, manual?.atMs]);
  }

  /**
   * Stores the next segment, or a sign of life if nothing has changed. When it resolves, the chain
   * has all changes acknowledged before the call. After a `Gap`, the next one begins anew.
   */
  async advance(work: Work): Promise<void> {
    const { meta } = this.#core;
    if (!(await meta.confirm()) || !this.#isWriter()) {
      throw new Error("shard 0 has no majority");
    }
    if (isRestoring(meta.restore)) {
      throw new Error("it starts within seconds after a restore or promotion has ended");
    }
    const closure = awaitsFinal(meta.closure) ? meta.closure : null;
    this.#rounds.all += 1;
    this.#readBudget += idleReads.perRound;
    try {
      if (closure !== null || this.#readBudget > 0 || !(await this.#tryIdleRound(work))) {
        const { reads } = this.#store;
        await this.#findEnd(work);
        await this.#findBackups(work);
        const isIdle = await this.#extend(work, closure !== null);
        if (closure !== null && isIdle) {
          await this.#recordFinal(closure);
        }
        await this.#inspect(work);
        const left = Math.max(-idleReads.first, this.#readBudget - (this.#store.reads - reads - 1));
        this.#readBudget = isIdle ? left : idleReads.first;
      }
    } catch (error) {
      if (error instanceof Gap) {
        this.#gap = error;
        this.#last = null;
        this.#confirmed = null;
      }
      if (hasCode(error, "exists") || hasCode(error, "unknown")) {
        this.#newestChain = null;
      }
      throw error;
    }
  }

  /** Runs a round with only two requests if nothing has changed. Resolves to false otherwise. */
  async #tryIdleRound(work: Work): Promise<boolean> {
    const last = this.#last;
    const isCurrent = this.#confirmed !== null && this.#backups?.ledgerKey === this.#ledgerKey;
    if (last === null || !isCurrent || !this.#mayOmitSegment(last)) {
      return false;
    }
    // A clone may have continued the chain.
    if (!(await this.#store.isLast(last, work))) {
      return false;
    }
    const observed = await observeCluster(this.#core, this.#feeds, work.signal);
    const isIdle = gapAfter(last, observed) === null && isUnchanged(last, observed);
    if (!isIdle || isClockBehind(last, observed)) {
      return false;
    }
    await this.#storeSignOfLife(last, observed, work);
    return true;
  }

  #mayOmitSegment({ manifest: { lineage } }: StoredSegment): boolean {
    const { closure } = this.#core.meta;
    // The feeds do not record locks, so those stored for a cancelled switchover may be stale.
    if (lineage?.locks !== undefined && (!isClosedForWrites(closure) || awaitsFinal(closure))) {
      return false;
    }
    return this.#signs.works && lineage !== undefined;
  }

  /** Stores a heartbeat, which says that the cluster still has the state of its last segment. */
  async #storeSignOfLife(
    last: StoredSegment,
    observed: ObservedCluster,
    work: Work,
  ): Promise<void> {
    const before = last.manifest.lineage;
    const lineage = before && this.#extendLineage(before, last.number, observed);
    this.#last = { ...last, manifest: { ...last.manifest, ...(lineage && { lineage }) } };
    this.#spanEndMs = observed.clockMs;
    if (lineage !== undefined) {
      await this.#signs.sign(this.#last, work);
    }
  }

  /** Finds the segment that the next one must follow. Throws a `Gap` if none can. */
  async #findEnd(work: Work): Promise<void> {
    const store = this.#store;
    const known = this.#last;
    const newest = await store.newestChain(work);
    if (known !== null && newest === this.#newestChain && (await store.isEnd(known, work))) {
      return;
    }
    const reservations = this.#core.meta.backups.segments ?? noReservations;
    const own =
      known === null ? reservations : withReservations(reservations, reservationOf(known), []);
    const ancestry = await findAncestry(store, own, work);
    const { ancestor, end, isOvertaken } = ancestry;
    const last = end && !isOvertaken && this.#gap === null ? await store.open(end, work) : null;
    this.#ancestry = ancestry;
    this.#newestChain = newest;
    if (isOvertaken && !this.#gap?.isFork) {
      throw forkGap();
    } else if (this.#gap === null && ancestor !== null && last === null) {
      throw new Gap("the last segment in the target is missing or cannot be read");
    }
    if (last === null || known === null || !isSameSegment(last.manifest, known.manifest)) {
      this.#last = last;
      this.#spanEndMs = null;
      this.#confirmed = null;
      this.#lost = null;
    }
  }

  async #findBackups(work: Work): Promise<void> {
    const store = this.#store;
    const before = this.#backups;
    const ledgerKey = this.#ledgerKey;
    const { scheduled, manual } = this.#core.meta.backups;
    const base = scheduled && (await store.base(basename(scheduled.target), work));
    if (base?.manifest.backup_id !== before?.scheduled?.manifest.backup_id) {
      this.damage = null;
      this.#confirmed = null;
    }
    const reported =
      before?.ledgerKey === ledgerKey
        ? before.manual
        : manual && (await store.base(basename(manual.target), work));
    // The folder of a manual backup may be elsewhere, and share only its name with this one.
    const isReported = Date.parse(reported?.manifest.taken_at ?? "") === manual?.atMs;
    this.#backups = { ledgerKey, scheduled: base, manual: isReported ? reported : null };
  }

  /**
   * Stores a segment or a heartbeat. Resolves to whether the cluster was unchanged. `isEnding`
   * means that a switchover has closed all shards, and waits for its final segment.
   */
  async #extend(work: Work, isEnding: boolean): Promise<boolean> {
    const last = this.#last;
    const observed = await observeCluster(this.#core, this.#feeds, work.signal);
    const gap = last && gapAfter(last, observed);
    if (gap !== null) {
      throw gap;
    }
    const { closure } = this.#core.meta;
    // A standby opens only at the final segment, because a later one may be that of a clone.
    if (last !== null && closure?.phase === "closed" && closure.final !== null) {
      if (this.#mayOmitSegment(last)) {
        await this.#storeSignOfLife(last, observed, work);
      }
      return true;
    }
    const { scheduled = null, manual = null } = this.#backups ?? {};
    const bases = [scheduled, manual].filter((base) => this.#isContinuedByChain(base));
    const before = await this.#lineageSoFar(work);
    const isNew = ({ manifest }: BaseBackup): boolean =>
      manifest.revision >= (last?.manifest.revision ?? 0) ||
      !before.bases.some(({ id }) => id === manifest.backup_id);
    const isIdle = last !== null && isUnchanged(last, observed);
    // Without a prepared part, nothing can change a lock of a closed cluster.
    const hasLocks = isIdle && isEnding && (await holdsLocks(this.#core, observed, work.signal));
    // A segment follows each base, so that the target shows that the chain continues it.
    const needsSegment = !isIdle || hasLocks || isClockBehind(last, observed) || bases.some(isNew);
    if (!needsSegment && this.#mayOmitSegment(last)) {
      await this.#storeSignOfLife(last, observed, work);
      return true;
    }
    const place = this.#nextPlace();
    const lineage = this.#extendLineage(before, place.number, observed);
    const next = await this.#stampLineage(before, lineage, bases, work);
    const takenAtMs = lineage.spans.at(-1)?.until_ms ?? observed.takenAtMs;
    const content = { place, observed: { ...observed, takenAtMs }, lineage: next, hasLocks };
    await this.#write(content, bases, work);
    this.#spanEndMs = observed.clockMs;
    // A failed heartbeat does no harm here, because the new segment has the same information.
    if (this.#last !== null) {
      await this.#signs.sign(this.#last, work).catch(() => {});
    }
    return isIdle;
  }

  /** Returns the next segment's position. A new chain never reuses the number of a deleted one. */
  #nextPlace(): SegmentPosition {
    const last = this.#last;
    const newest = Math.max(this.#newestChain ?? 0, this.#ancestry?.ancestor?.chain ?? 0);
    return last ? { chain: last.chain, number: last.number + 1 } : { chain: newest + 1, number: 1 };
  }

  /** Returns the lineage of the last segment, or the one with which a new chain begins. */
  async #lineageSoFar(work: Work): Promise<Lineage> {
    const last = this.#last;
    const store = this.#store;
    const { meta } = this.#core;
    const first = { stamp: "", branch: firstBranch, fork: null, after: [], lost: [] };
    const empty = { ...first, interval_ms: 0, since_ms: 0, changes: 0, bases: [], spans: [] };
    if (last !== null) {
      return (
        last.manifest.lineage ?? { ...empty, changes: null, ...(await store.adopt(last, work)) }
      );
    }
    const { ancestor = null, end = null } = this.#ancestry ?? {};
    const marks = async () => (await store.marks(work)).slice(-marksMax);
    if (this.#gap?.isFork) {
      const fork = ancestor && { chain: ancestor.chain, number: ancestor.number };
      return { ...empty, branch: this.#nextPlace().chain, fork, after: await marks() };
    }
    const { fork = null, after = [] } = end?.manifest.lineage ?? {};
    const isRestored = (meta.restore?.revision ?? 0) > (end?.manifest.revision ?? 0);
    const branch = ancestor?.branch ?? firstBranch;
    const continues = [...(ancestor ? [ancestor] : []), ...(meta.backups.segments?.pending ?? [])]
      .filter(({ chain }) => chain < this.#nextPlace().chain)
      .map(({ chain, number, stamp }) => ({ chain, number, stamp }));
    return {
      ...empty,
      branch,
      fork,
      ...(continues.length > 0 && { continues }),
      after: isRestored ? await marks() : after,
    };
  }

  #extendLineage(
    before: Lineage,
    segment: number,
    { takenAtMs, clockMs, map }: ObservedCluster,
  ): Lineage {
    const intervalMs = Math.ceil(this.#core.env.config.backupSegmentInterval);
    const elapsedMs = this.#spanEndMs === null ? null : clockMs - this.#spanEndMs;
    const keepMs = this.#core.env.config.backupContinuousDays * 86_400_000;
    const round = { segment, atMs: takenAtMs, elapsedMs, intervalMs, keepMs };
    const spans = spansAfter(before.spans, round);
    const lost = this.#lost ?? before.lost;
    return {
      ...before,
      spans,
      interval_ms: intervalMs,
      lost,
      deleted_namespaces: deletedNamespaces(map),
    };
  }

  /** Adds the stamp and the bases of a new segment to the lineage of this round. */
  async #stampLineage(
    before: Lineage,
    lineage: Lineage,
    bases: readonly BaseBackup[],
    work: Work,
  ): Promise<Lineage> {
    const { last: segment = 0, until_ms: atMs = 0 } = lineage.spans.at(-1) ?? {};
    const added = bases
      .map(({ name, manifest }) => ({ folder: name, id: manifest.backup_id, segment, at_ms: atMs }))
      .filter(({ id }) => !before.bases.some((it) => it.id === id));
    let kept: readonly BaseReference[] = before.bases;
    if (added.length > 0 && kept.length >= namedBases.tidy) {
      const folders = new Set(await this.#store.folders(work));
      kept = kept.filter(({ folder }) => folders.has(folder));
      kept = kept.toSpliced(kept.length >> 1, Math.max(0, kept.length - namedBases.max));
    }
    const { random } = this.#core.env;
    const stamp = [random(), random()].map((it) =>
      Math.floor((1 + it) * 2 ** 32)
        .toString(16)
        .slice(1),
    );
    const sinceMs = before.spans.at(-1)?.until_ms ?? atMs;
    return { ...lineage, stamp: stamp.join(""), since_ms: sinceMs, bases: [...kept, ...added] };
  }

  async #write(
    content: Pick<SegmentPlan, "place" | "observed" | "lineage" | "hasLocks">,
    bases: readonly BaseBackup[],
    work: Work,
  ): Promise<void> {
    const { place, lineage } = content;
    const last = this.#last;
    // Start a new chain above all known revisions, so that revisions order even forked histories.
    const known = [
      ...(last ? [] : [this.#ancestry?.revision ?? 0, await this.#store.highestBackup(work)]),
      ...bases.map((it) => it.manifest.revision),
    ];
    const baseRevision = this.#base?.manifest.revision ?? 0;
    const plan = { ...content, last, baseRevision, above: Math.max(0, ...known) };
    const writer = new SegmentWriter(this.#core, this.#feeds, plan, work);
    await writer.close();
    // Reserve after closing the revision: a clone that has the reservation then has all changes.
    await this.#reserve({ ...place, branch: lineage.branch, stamp: lineage.stamp });
    this.#last = await writer.write(this.#store);
    this.#newestChain = Math.max(this.#newestChain ?? 0, place.chain);
    this.damage = last && this.damage;
    this.#gap = null;
  }

  /** Records the final segment of a switchover. The closed shards must have no later change. */
  async #recordFinal(closure: Closure): Promise<void> {
    const { meta } = this.#core;
    const last = this.#last;
    if (last !== null && meta.map !== null) {
      const { revision, lineage } = last.manifest;
      const chain = chainName(meta.map.clusterId, last.chain);
      const final = { chain, number: last.number, stamp: lineage?.stamp ?? "", revision };
      await meta.propose({
        type: "closure",
        closure: { ...closure, step: closure.step + 1, final },
      });
    }
  }

  async #reserve(next: SegmentReservation): Promise<void> {
    const stored = this.#last ? reservationOf(this.#last) : (this.#ancestry?.ancestor ?? null);
    const change = { type: "segment", stored, next } as const;
    const outcome = await this.#core.meta.propose({ type: "backup", ifStep: 0, change });
    if (outcome.type !== "changed") {
      throw new Error("shard 0 has not noted the next segment");
    }
  }

  /** Verifies that the end of the chain is restorable: in every round until it is, then rarely. */
  async #inspect(work: Work): Promise<void> {
    const last = this.#last;
    const base = this.#base;
    if (last === null || base === null) {
      this.#confirmed = null;
      return;
    }
    if (this.#confirmed === null || ++this.#rounds.checked === roundsPerInspection) {
      const weight = this.#confirmed === null ? 1 : this.#rounds.all / roundsPerInspection;
      this.#rounds = { all: 0, checked: 0 };
      const { problem, lost } = await this.#store.inspect(last, base, weight, work);
      this.damage = problem;
      this.#confirmed = problem === null ? base : null;
      this.#lost = lost;
    }
  }
}
