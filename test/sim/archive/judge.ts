import { type Archive, branchName, scanArchive } from "../../../storage/backup/archive/archive.ts";
import { type Chain, chainName, segmentManifest } from "../../../storage/backup/archive/chains.ts";
import { nextStep, type ChainPosition } from "../../../storage/backup/continuous/next-step.ts";
import type { RestorePoint, WantedPoint } from "../../../storage/backup/continuous/points.ts";
import { BackupError, ArchiveRefusal } from "../../../storage/backup/targets/backup-error.ts";
import { restorablePeriods } from "../../../storage/backup/archive/inventory.ts";
import { check } from "../violation.ts";
import { epochMs, intervalMs, type ModelCluster } from "./model-cluster.ts";
import type { Site } from "./site.ts";

/** What the judge knows about a cluster besides its past. */
interface Known {
  readonly origin: "copy" | null;
  /** The last true time at which its health has named a point with some write. */
  dataMs: number;
  /** Its own place as a follower sees it. */
  position: ChainPosition | null;
}

/** A time in which some clock of a cluster was wrong by `ms`. */
interface WrongClock {
  readonly id: string;
  readonly cluster: ModelCluster;
  readonly ms: number;
  readonly fromMs: number;
  untilMs: number;
}

/** A wrong clock makes the moments of its segment uncertain. */
const marginMs = 2 * intervalMs + 2000;
/** Time in which health must have read every file that its point needs. */
const patrolMs = 240_000;

/**
 * Runs the decisions of commands against the true past: a command that succeeds has exactly the
 * state that it names, and health names only points that can be restored.
 */
export class Judge {
  readonly #site: Site;
  readonly #note: (kind: string, detail?: string) => void;
  readonly #clusters = new Map<ModelCluster, Known>();
  readonly #wrong: WrongClock[] = [];
  #damagedMs = -Infinity;
  #brokenMs = -Infinity;
  #hasGaps = false;

  constructor(site: Site, note: (kind: string, detail?: string) => void) {
    [this.#site, this.#note] = [site, note];
  }

  get running(): ModelCluster[] {
    return [...this.#clusters.keys()].filter(({ isRunning }) => isRunning);
  }

  get isSettled(): boolean {
    // The point ages for one interval, and then until the next round has ended.
    const isCurrent = ({ status }: ModelCluster) =>
      status?.hasPoint && status.ageMs <= 1.5 * intervalMs;
    const calmMs = Math.max(this.#damagedMs + patrolMs, this.#brokenMs + 6 * intervalMs);
    return this.#site.now > calmMs && this.running.every(isCurrent);
  }

  add(cluster: ModelCluster, origin: Known["origin"]): ModelCluster {
    // The follower of a cluster meets its old copies.
    const [, kin] = [...this.#clusters].findLast(([it]) => it.disk.id === cluster.disk.id) ?? [];
    this.#clusters.set(cluster, { origin, dataMs: -Infinity, position: kin?.position ?? null });
    return cluster;
  }

  setClocks(cluster: ModelCluster, skews: Partial<ModelCluster["skews"]>): void {
    const { now } = this.#site;
    for (const each of this.#wrong.filter((it) => it.cluster === cluster)) {
      each.untilMs = Math.min(each.untilMs, now);
    }
    cluster.skew(0);
    Object.assign(cluster.skews, skews);
    for (const ms of new Set(Object.values(skews).filter((each) => each !== 0))) {
      this.#wrong.push({ id: cluster.disk.id, cluster, ms, fromMs: now, untilMs: Infinity });
    }
    this.#note("clocks: set", JSON.stringify(skews));
  }

  onDamage(): void {
    [this.#damagedMs, this.#hasGaps] = [this.#site.now, true];
  }

  onBreak({ isGap }: { readonly isGap: boolean }): void {
    this.#brokenMs = this.#site.now;
    this.#hasGaps ||= isGap;
  }

  look(): void {
    for (const [cluster, known] of this.#clusters) {
      // A point lacks the changes of its own millisecond that have followed its round.
      const pointMs = this.#site.now - (cluster.status?.ageMs ?? 0) - 1;
      if (cluster.status?.hasPoint && cluster.contentAt(pointMs) !== "") {
        known.dataMs = pointMs;
      }
    }
  }

  /** Runs one command of each kind. */
  async ask(): Promise<void> {
    const { random, now } = this.#site;
    const cluster = random.pick(this.running);
    await this.#checkUndo(cluster, now - Math.floor(random.next() ** 2 * (now - epochMs)));
    await this.#checkHealth(cluster);
    await this.#checkLatest();
    await this.#checkFollower(cluster);
  }

  async finish(): Promise<void> {
    const states = () => JSON.stringify(this.running.map(({ status }) => status));
    check(this.isSettled, "the archive catches up", states);
    for (const cluster of this.running) {
      await this.#checkHealth(cluster);
      for (let left = 6; left > 0; left--) {
        await this.#checkUndo(cluster, this.#site.random.between(epochMs, this.#site.now));
      }
    }
    await this.#checkLatest();
    await this.#checkList(await scanArchive(this.#site.target));
  }

  /** Resolves to the error if the command refuses, or meets a damaged file. */
  #restore(wanted: WantedPoint, into: ModelCluster | null, given?: string) {
    return this.#site.restore(wanted, into, given).catch((error: unknown) => {
      const isHarm = error instanceof BackupError && this.#damagedMs > -Infinity;
      if (!(error instanceof ArchiveRefusal) && !isHarm) {
        throw error;
      }
      return error;
    });
  }

  /** Returns whether a clock of a cluster was wrong near a time, or has shown it wrongly. */
  #isDoubtful({ disk }: ModelCluster, atMs: number, nearMs: number): boolean {
    return this.#wrong.some(
      ({ id, ms, fromMs, untilMs }) =>
        id === disk.id &&
        [atMs, atMs - ms].some((it) => it >= fromMs - nearMs && it <= untilMs + nearMs),
    );
  }

  async #checkUndo(cluster: ModelCluster, atMs: number): Promise<void> {
    const result = await this.#restore(atMs, cluster);
    const at = `${atMs - epochMs} into ${cluster.disk.id.slice(0, 4)}`;
    if (result instanceof Error) {
      this.#note("undo: refused", `${at}: ${result.message}`);
      const { status, settings, disk } = cluster;
      const isKept = this.#site.now - atMs < settings.backupContinuousDays * 86_400_000;
      const isStored = status?.hasPoint && atMs < this.#site.now - status.ageMs;
      const isPlain = !this.#hasGaps && this.#brokenMs < 0 && disk.id.startsWith("1");
      const isEarly = atMs < (disk.past[1]?.atMs ?? Infinity) + 3 * intervalMs;
      const isDue = isPlain && isKept && isStored && !isEarly;
      const isExcused = !isDue || this.#isDoubtful(cluster, atMs, marginMs);
      return check(isExcused, "right clocks name moments", () => `${at}: ${result.message}`);
    }
    this.#note("undo: ok", at);
    // A copy learns of its branch with its next round.
    const isSure = this.#clusters.get(cluster)?.origin === null || this.#hasClaimed(cluster);
    const expected = cluster.contentAt(atMs);
    check(
      result.content === expected || !isSure || this.#isDoubtful(cluster, atMs, 0),
      "a command has the state that it names",
      () => `${at}: ${result.content}, not ${expected}`,
    );
  }

  #hasClaimed(cluster: ModelCluster): boolean {
    return cluster.status?.hasPoint === true && cluster.status.obstacle === null;
  }

  async #checkHealth(cluster: ModelCluster): Promise<void> {
    const [{ status }, { now }] = [cluster, this.#site];
    if (!status?.hasPoint || now < this.#damagedMs + patrolMs || status.ageMs > 2 * intervalMs) {
      return;
    }
    let result = await this.#restore("latest", cluster);
    // Until a segment names the newest backup, the command may ask which of the two is meant.
    const offered =
      result instanceof ArchiveRefusal && /another branch[^]*--at (\S+)/.exec(result.message);
    result = offered ? await this.#restore({ segment: offered[1] ?? "" }, cluster) : result;
    const sinceMs = now - status.ageMs - 1;
    const later = cluster.disk.past.filter(({ atMs }) => atMs > sinceMs).map((it) => it.content);
    const isTrue =
      !(result instanceof Error) && [cluster.contentAt(sinceMs), ...later].includes(result.content);
    const found = result instanceof Error ? result.message : result.content;
    // A clone that has just taken the chain over is noticed with the next round.
    const isRaced =
      this.#hasClone(cluster) &&
      !(result instanceof Error) &&
      (await this.#isOfClone(cluster, result.point));
    check(
      isTrue || isRaced,
      "health names only restorable points",
      () => `${status.ageMs}: ${found}`,
    );
    this.#note("checked: health");
  }

  #hasClone(cluster: ModelCluster): boolean {
    return [...this.#clusters.keys()].some(
      (it) => it !== cluster && it.disk.id === cluster.disk.id,
    );
  }

  async #isOfClone(cluster: ModelCluster, { chain, last }: RestorePoint): Promise<boolean> {
    const ageMs = cluster.status?.ageMs ?? 0;
    const end = chain && (await segmentManifest(chain, last));
    const stamp = end instanceof BackupError ? "" : (end?.lineage?.stamp ?? "");
    const { claimed } = [...this.#clusters.keys()].find((it) => it.claimed.has(stamp)) ?? cluster;
    return (
      (claimed.get(stamp)?.atMs ?? 0) >= this.#site.now - ageMs - 2 * intervalMs &&
      claimed !== cluster.claimed
    );
  }

  /** `latest` into an empty cluster must not guess, and must give a state of the one it names. */
  async #checkLatest(): Promise<void> {
    const result = await this.#restore("latest", null);
    this.#note(result instanceof Error ? "latest: refused" : "latest: ok");
    if (result instanceof Error) {
      return;
    }
    const { point, content } = result;
    const all = [...this.#clusters];
    const own = all.filter(([{ disk }]) => disk.id === point.clusterId);
    const isState = own.some(([{ disk }]) => disk.past.some((it) => it.content === content));
    check(isState, "a command has the state that it names", () => `latest: ${content}`);
    await this.#checkEnd(point, content);
    const isRestored = own.some(([{ disk }]) => disk.restoredRevision > 0);
    const rival = all.find(
      ([{ disk, isRunning }, { dataMs }]) =>
        disk.id !== point.clusterId &&
        dataMs > -Infinity &&
        (!isRestored ||
          (isRunning &&
            dataMs > this.#site.now - intervalMs &&
            this.#brokenMs < dataMs - 6 * intervalMs)),
    );
    check(rival === undefined || this.#damagedMs > -Infinity, "no command guesses", () =>
      [point.history, "is chosen over", rival?.[0].disk.id].join(" "),
    );
  }

  /** The end of a segment must be the state of the cluster that has written it. */
  async #checkEnd({ chain, last }: RestorePoint, content: string): Promise<void> {
    const end = chain && (await segmentManifest(chain, last));
    const stamp = end instanceof BackupError ? undefined : end?.lineage?.stamp;
    const claims = [...this.#clusters.keys()].map(({ claimed }) => claimed.get(stamp ?? ""));
    const expected = claims.find((claim) => claim !== undefined)?.content ?? content;
    const what = () => `${chain?.name}/${last}: ${content}, not ${expected}`;
    check(content === expected, "a command has the state that it names", what);
  }

  /** A follower finds a gap only if there is one, and each gap leads to a true, later state. */
  async #checkFollower(cluster: ModelCluster): Promise<void> {
    const known = this.#clusters.get(cluster) as Known;
    const { target, keys } = this.#site;
    const position: ChainPosition = known.position ?? {
      chain: `changes-${branchName(cluster.disk.id, 1)}`,
      applied: 0,
    };
    const step = await nextStep(target, position, { keys }).catch((error: unknown) =>
      error instanceof BackupError && this.#damagedMs > -Infinity ? null : Promise.reject(error),
    );
    this.#note(`follower: ${step?.type ?? "failed"}`);
    const isLossy = this.#hasGaps || cluster.settings.backupContinuousDays < 1;
    const isBroken = step !== null && "reason" in step;
    check(
      !isBroken || isLossy || position.applied === 0,
      "gaps are real",
      () => `${isBroken && step.reason}`,
    );
    if (step?.type === "segments") {
      known.position = await positionAt(step.chain, step.last);
    } else if (step?.type === "gap") {
      const { content } = (await this.#site.fold(step.point).catch(() => null)) ?? {};
      await (content !== undefined && this.#checkEnd(step.point, content));
      known.position = await positionAt(step.point.chain as Chain, step.point.last);
    } else if (step?.type === "diverged") {
      // The operator changes to the cluster that runs.
      const number = cluster.disk.ledger.segments?.stored?.chain ?? 1;
      known.position = { chain: chainName(cluster.disk.id, number), applied: 0 };
    }
    this.#checkDescent(position.stamp, known.position?.stamp);
  }

  /** The writer of a follower's new segment must have had the state of its old one. */
  #checkDescent(before = "", after = ""): void {
    const all = [...this.#clusters.keys()];
    const [from, to] = [before, after].map((stamp) => all.find((it) => it.claimed.has(stamp)));
    const claim = from?.claimed.get(before);
    // Without the segments, nothing tells an old copy from a gap.
    if (from && to && claim && this.#damagedMs === -Infinity) {
      const state = from.disk.past.findLast(
        ({ atMs, content }) => atMs <= claim.atMs && content === claim.content,
      );
      const isKept = to.disk.past.some((it) => it === state);
      check(isKept, "a follower gives up no change", () => `it has left ${claim.content}`);
    }
  }

  /** Each period of `flotilla backups` has only moments that can be restored, or are uncertain. */
  async #checkList({ histories }: Archive): Promise<void> {
    for (const history of histories.filter(() => this.#damagedMs === -Infinity)) {
      const given = branchName(history.clusterId, history.branch);
      for (const { span } of restorablePeriods(history).slice(-3)) {
        const atMs = this.#site.random.between(span.from_ms, span.until_ms);
        const result = await this.#restore(atMs, null, given);
        const isWrong = this.#wrong.some(({ id }) => id === history.clusterId);
        const isRefused =
          result instanceof ArchiveRefusal && (result.kind !== "ambiguous" || !isWrong);
        check(!isRefused, "listed periods restore", () => `${given}: ${(result as Error).message}`);
        this.#note("checked: periods");
      }
    }
  }
}

async function positionAt(chain: Chain, applied: number): Promise<ChainPosition> {
  const end = await segmentManifest(chain, applied);
  const known = end instanceof BackupError ? null : end;
  return { chain: chain.name, applied, revision: known?.revision, stamp: known?.lineage?.stamp };
}
