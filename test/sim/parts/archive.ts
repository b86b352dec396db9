import { pause, type Timers } from "../../../server/base/runtime/timers.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { type Archive, branchName, scanArchive } from "../../../storage/backup/archive/archive.ts";
import { segmentId } from "../../../storage/backup/archive/chains.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { openSegment } from "../../../storage/backup/continuous/read-segments.ts";
import {
  findPoint,
  type RestorePoint,
  type WantedPoint,
} from "../../../storage/backup/continuous/points.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import { restorablePeriods } from "../../../storage/backup/archive/inventory.ts";
import { readBackup as openBackup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import {
  type BaseBackup,
  type Stretch,
  takenAtMs,
} from "../../../storage/backup/archive/timeline.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import type { Prng } from "../../support/prng.ts";
import { contentOf, type Happened } from "../engine/chronicle.ts";
import { readBackup } from "../engine/closing.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import type { Machine } from "../node/machine.ts";
import { essenceOf, keepAll, type Kept, recordsIn, streamOf } from "../node/memory-archive.ts";
import { type Gate, MemoryTarget } from "../node/memory-target.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { DeletedNamespaces } from "./deleted-namespaces.ts";
import { Loops } from "./loops.ts";
import type { Legacy } from "./standby.ts";

/** Runs continuous backup to a target with faults, and compares its moments with the chronicle. */
export class Archiving implements Part {
  readonly #stage: Stage;
  readonly #onLegacy: (legacy: Legacy) => void;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #target = new MemoryTarget();
  readonly #deleted: DeletedNamespaces | null;
  #isStormy = false;
  #isDisturbed = false;
  #downUntilMs = 0;
  #bases = 0;
  #storedMs: number | null = null;

  constructor(stage: Stage, onLegacy: (legacy: Legacy) => void, deletes = false) {
    this.#stage = stage;
    this.#onLegacy = onLegacy;
    this.#deleted = deletes ? new DeletedNamespaces(stage) : null;
    const random = (this.#random = stage.random.fork());
    this.#loops = new Loops(stage, random);
    stage.configureAll({
      backupContinuous: true,
      backupSegmentInterval: random.pick([100, 200, 700]),
      backupFeedBytes: random.pick([4096, 2 ** 30, 2 ** 30, 2 ** 30]),
    });
    stage.archive = (machine, timers) => this.#target.behind(this.#weather(machine, timers));
  }

  /** A base that comes before the faults lets them meet a chain that can be restored. */
  async prepare(): Promise<void> {
    await this.#stage.time.pause(150);
    await this.#takeBase();
  }

  disturb(): void {
    const { time } = this.#stage;
    this.#isDisturbed = true;
    this.#isStormy = this.#random.chance(0.7);
    this.#loops.repeat(
      100,
      () => (this.#lacksBase || this.#random.chance(0.1)) && this.#takeBase(),
    );
    this.#deleted?.start(this.#loops);
    this.#loops.repeat(1500, () => (this.#downUntilMs = time.now + this.#random.next() * 900));
  }

  heal(): void {
    this.#isStormy = false;
  }

  stop(): Promise<void> {
    this.#isDisturbed = false;
    return this.#loops.stop();
  }

  async check(): Promise<void> {
    await this.#stage.until("the archive catches up", () => this.#compareWithBackup(), 90_000);
    const archive = await scanArchive(this.#target);
    this.#stage.count("checked", "chains", archive.chains.length);
    await this.#deleted?.check(archive);
    for (const history of archive.histories) {
      const given = branchName(history.clusterId, history.branch);
      for (const { stretch, span } of restorablePeriods(history)) {
        for (let left = 5; left > 0; left--) {
          // Most of a period lies after the faults.
          const lengthMs = (span.until_ms - span.from_ms) * this.#random.next() ** 2;
          const atMs = span.from_ms + Math.floor(lengthMs);
          await this.#checkPoint(archive, stretch, atMs, given);
          this.#stage.count("checked", "moments");
        }
      }
      // The end of each segment must have exactly the changes up to its revision, also late ones.
      for (const stretch of history.chains.flatMap(({ stretches }) => stretches)) {
        for (const { manifest } of await segmentsAfterBase(stretch)) {
          await this.#checkPoint(archive, stretch, { segment: manifest.backup_id }, given);
          this.#stage.count("checked", "cuts");
        }
      }
    }
  }

  /** Hands on the longest chain that has a base, if a standby would have something to follow. */
  async last(): Promise<void> {
    const archive = await scanArchive(this.#target);
    const [stretch] = archive.chains
      .flatMap(({ stretches }) => stretches.filter(({ bases }) => bases.length > 0))
      .sort((a, b) => b.last - a.last);
    const chain = stretch ? (await segmentsOf(stretch)).slice(0, 40) : [];
    const revision = stretch?.bases[0]?.manifest.revision ?? 0;
    const first = 1 + chain.findIndex(({ manifest }) => manifest.revision > revision);
    if (stretch !== undefined && first > 0 && first < chain.length) {
      const fold = async (number: number) => {
        const segment = segmentId(stretch.chain.name, number);
        return foldFrom(await findPoint(archive, { segment }, { isWhole: true }), stretch.bases[0]);
      };
      const start = await fold(first);
      const end = await fold(chain.length);
      this.#onLegacy({ chain, first, start, end, target: this.#target } as Legacy);
    }
  }

  get #clusterId(): string | undefined {
    return this.#stage.nodes.find(({ meta }) => meta.isLedHere())?.meta.map?.clusterId;
  }

  get #lacksBase(): boolean {
    return this.#stage.nodes.some(({ archiver }) => archiver.needsBase());
  }

  #weather(machine: Machine, timers: Timers): Gate {
    const random = this.#random;
    const { time, outcasts, coverage } = this.#stage;
    return async (kind, effect) => {
      const isDown = outcasts.has(machine) || (this.#isStormy && time.now < this.#downUntilMs);
      const isWrite = kind === "publish" || kind === "write";
      // A long delay lets another node take over meanwhile.
      const isLate = this.#isStormy && random.chance(isWrite ? 0.02 : 0.001);
      const isLost = this.#isStormy && isWrite && random.chance(0.03);
      if (isWrite || isLate || random.chance(0.1)) {
        await pause(timers, isLate ? 1200 : random.next() * 3);
      }
      if (isDown) {
        throw new BackupError("target", "the target is down");
      }
      const result = effect();
      if (kind === "publish" && this.#isDisturbed) {
        coverage.add("archive", this.#storedMs ?? time.now, (this.#storedMs = time.now));
      }
      if (isLost) {
        throw new BackupError("unknown", "the answer of the target is lost");
      }
      return result;
    };
  }

  /** Takes a backup, and records it as the schedule does. Resolves to its records. */
  async #takeBase(): Promise<readonly BackupRecord[] | null> {
    const { generation } = this.#stage;
    const ending = await this.#stage.operate(null, async (node, call) => {
      const records = await readBackup(node, call.gone);
      if (!generation.isOver && this.#stage.nodes.includes(node)) {
        const name = `base-${++this.#bases}`;
        await writeBackup(this.#target.below(name), streamOf(records));
        await record(node, name);
      }
      return records;
    });
    return ending.type === "done" ? ending.value : null;
  }

  /** In a cluster at rest, the end of the chain must equal a backup, from its oldest base. */
  async #compareWithBackup(): Promise<string | null> {
    const { time } = this.#stage;
    const before = await this.#takeBase();
    const sinceMs = time.now;
    await time.pause(900);
    const holder = this.#stage.nodes.find(({ meta }) => meta.isLedHere())?.archiver.status();
    if (before === null || !holder?.hasPoint || holder.ageMs > 0.9 * (time.now - sinceMs)) {
      const isExcused =
        holder?.obstacle?.includes("feature level") || (before === null && this.#stage.lossMs >= 0);
      return isExcused ? null : JSON.stringify(holder ?? "no holder");
    }
    const choice = {
      isWhole: false,
      ownId: this.#clusterId,
      ownBranch: holder.branch ?? undefined,
    };
    const point = await findPoint(await scanArchive(this.#target), "latest", choice);
    const folded = essenceOf(await foldFrom(point, point.bases.at(-1)));
    const first = essenceOf(before);
    const second = essenceOf((await this.#takeBase()) ?? []);
    if (String(first) !== String(second)) {
      return "keys still change";
    }
    const odd = [
      ...folded.filter((it) => !first.includes(it)),
      "but not",
      ...first.filter((it) => !folded.includes(it)),
    ];
    check(String(folded) === String(first), "a fold equals a backup", () =>
      odd.join("\n").slice(0, 3000),
    );
    this.#stage.count("checked", "folds");
    return null;
  }

  /** Restores a point from one of its bases, as the command does. */
  async #checkPoint(archive: Archive, stretch: Stretch, wanted: WantedPoint, given: string) {
    const point = await findPoint(archive, wanted, { given, isWhole: true });
    const base = this.#random.chance(0.6)
      ? (point.bases.at(-1) as BaseBackup)
      : this.#random.pick(point.bases);
    const last = await openSegment(stretch.chain, point.last, {});
    const [atMs, end] =
      typeof wanted === "number" ? [wanted, stretch.end] : [Infinity, last.manifest];
    const kept = await keepAll(await openBackup(base.target));
    this.#checkMoment(
      { ...stretch, end },
      kept,
      atMs,
      await foldFrom({ ...point, needed: [] }, base),
    );
  }

  /** The keys must be those of one revision, which is not before any change up to the moment. */
  #checkMoment(
    { start, end }: Stretch,
    base: Kept,
    atMs: number,
    folded: readonly BackupRecord[],
  ): void {
    const isInside = ({ revision, atMs }: Happened): boolean =>
      (revision ?? 0) > (base.manifest.lowest_revision ?? 0) &&
      (revision ?? 0) <= end.revision &&
      atMs >= takenAtMs(start);
    const inside = [...this.#stage.chronicle.changes].flatMap(([key, all]) =>
      all.filter(isInside).map((change) => ({ ...change, key, revision: change.revision ?? 0 })),
    );
    // A survivor applies the rest of its log in a recovery, with revisions that lost changes had.
    // A segment has the time at which its cut began, so a slow one also has later changes.
    const lost = inside.filter(({ place }) => place?.lostMs);
    const isRevived = ({ place, atMs }: Happened): boolean =>
      lost.some((it) => it.place?.shard === place?.shard && atMs >= (it.place?.lostMs ?? 0));
    const changes = inside
      .filter((change) => change.home !== undefined || !isRevived(change))
      .sort((a, b) => a.revision - b.revision);
    const lowest = Math.max(
      base.manifest.revision,
      ...changes.filter((it) => it.atMs < atMs).map((it) => it.revision),
    );
    const model = statesIn(base.records);
    const found = statesIn(folded);
    // A base leaves out an overdue key, whose put a segment may still have. A restore hides it.
    const ended = statesIn(folded.filter((it) => it.type === "key" && it.remainingMs === 0));
    const isWrong = (key: string): boolean =>
      model.has(key) ? model.get(key) !== found.get(key) : !ended.has(key);
    const wrongKey = () => [...model.keys(), ...found.keys()].find(isWrong);
    let objection: string | undefined;
    for (const [at, next] of [...changes, null].entries()) {
      if (
        next === null ||
        (next.revision > lowest && next.revision !== changes[at - 1]?.revision)
      ) {
        const key = wrongKey();
        if (key === undefined) {
          return;
        }
        objection ??= `at ${atMs}, ${key} is ${found.get(key)}, not ${model.get(key)} as of ${lowest}`;
      }
      if (next?.content === null) {
        model.delete(next.key);
      } else if (next !== null) {
        model.set(next.key, `${next.content}@${next.revision}`);
      }
    }
    check(false, "moments are true", () => String(objection));
  }
}

function foldFrom(point: RestorePoint, base: BaseBackup | undefined): Promise<BackupRecord[]> {
  return foldPoint({ ...point, bases: base ? [base] : [] }, [], recordsIn);
}

function segmentsOf({ chain, first, last }: Stretch): Promise<Kept[]> {
  const numbers = Array.from({ length: last - first + 1 }, (_, at) => first + at);
  return Promise.all(numbers.map(async (number) => keepAll(await openSegment(chain, number, {}))));
}

async function segmentsAfterBase(stretch: Stretch): Promise<Kept[]> {
  const revision = stretch.bases[0]?.manifest.revision ?? Infinity;
  return (await segmentsOf(stretch)).filter(({ manifest }) => manifest.revision > revision);
}

/** Records a base as the schedule does. */
export async function record({ meta, env }: ClusterNode, name: string): Promise<void> {
  const event = { node: env.nodeId, atMs: env.wallClock() };
  const { step, running } = meta.backups;
  if (running === null) {
    const attempt = { ...event, name, incarnation: "" };
    await meta.propose({ type: "backup", ifStep: step, change: { type: "claim", attempt } });
  }
  const change = {
    type: "verified",
    backup: { ...event, target: name, bytes: 0, keys: 0 },
  } as const;
  await meta.propose({ type: "backup", ifStep: step + Number(running === null), change });
}

function statesIn(records: readonly BackupRecord[]): Map<string, string> {
  const keys = records.filter((record) => record.type === "key");
  return new Map(keys.map((it) => [text(it.key), `${contentOf(it)}@${it.modRevision}`]));
}
