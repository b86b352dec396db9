import {
  branchOf,
  mapConcurrently,
  headOf,
  headFingerprint,
  scanArchive,
} from "../../../../storage/backup/archive/archive.ts";
import { checkFiles, findBackup } from "../../../../storage/backup/files/catalog.ts";
import {
  type Chain,
  chainIn,
  chainName,
  type ChainHead,
  isSameSegment,
  listChains,
  readHead,
  segmentManifest,
  segmentTarget,
  writeSignOfLife,
} from "../../../../storage/backup/archive/chains.ts";
import {
  openSegment,
  batchesOf,
  outlineOf,
} from "../../../../storage/backup/continuous/read-segments.ts";
import type { BackupKey } from "../../../../storage/backup/files/encryption.ts";
import {
  BackupError,
  isRefusedFile,
  refusedFileOrThrow,
} from "../../../../storage/backup/targets/backup-error.ts";
import { GradualCheck } from "../../../../storage/backup/gradual-check.ts";
import type { Lineage, SegmentPosition } from "../../../../storage/backup/files/lineage.ts";
import { keyFor, type Manifest, storedBytesOf } from "../../../../storage/backup/files/manifest.ts";
import type { SegmentRecord } from "../../../../storage/backup/records/segment-records.ts";
import { type Target, watchReads } from "../../../../storage/backup/targets/target.ts";
import {
  type BaseBackup,
  firstSegmentAfter,
  type Stretch,
  scanChain,
  unwatchedSpan,
} from "../../../../storage/backup/archive/timeline.ts";
import { writeBackup } from "../../../../storage/backup/write.ts";
import type { Work } from "../schedule/store.ts";
import { TargetPromotions } from "./target-promotions.ts";

/** A complete segment. Its manifest has the newest lineage of its chain. */
export interface StoredSegment extends SegmentPosition {
  readonly manifest: Manifest;
  readonly state: SegmentRecord;
}

/** The newest segment that a chain is known to have had. */
export interface ChainEnd extends SegmentPosition, ChainHead {
  readonly branch: number;
}

/** The result of a check of a chain and its base. */
export interface Inspection {
  /** Why the end of the chain cannot be restored from the base, or null. */
  readonly problem: string | null;
  /** Segments that are missing or damaged. */
  readonly lost: readonly number[];
}

/** Scrubbing budget of one inspection: the maximum number of files, and the average bytes. */
const scrubFiles = 8;
const scrubBytes = 2 * 1024 * 1024;
/** A larger backup or segment is scrubbed in parts, each of at most this size. */
const scrubBytesMax = 64 * 1024 * 1024;
/** Minimum size and maximum number of those parts. By default, 1440 inspections take half a day. */
const parts = { bytesMin: 4 * 1024 * 1024, countMax: 1440 };
const lostMax = 16;

/** Reads, appends to and verifies one cluster's backup chains in a target (directory or bucket). */
export class TargetArchive {
  /** Number of requests so far that have read from the target. */
  reads = 0;
  readonly promotions: TargetPromotions;
  readonly #parent: Target;
  readonly #key: BackupKey | null;
  readonly #keys: readonly BackupKey[];
  readonly #clusterId: string;
  /** The scrub's progress: the next segment to read (0 is the base), and where to list next. */
  #scrub = { subject: "", next: 0, listed: 0, creditBytes: 0 };
  /** The large segments that wait to be read in parts, in order. The number 0 is the base. */
  readonly #large = new Map<number, { readonly check: GradualCheck; readonly bytes: number }>();

  constructor(parent: Target, key: BackupKey | null, clusterId: string) {
    this.#parent = watchReads(parent, () => (this.reads += 1));
    this.#key = key;
    this.#clusterId = clusterId;
    this.promotions = new TargetPromotions(parent, key, clusterId);
    this.#keys = key === null ? [] : [key];
  }

  /** Returns the highest number of a chain of the cluster, or 0. */
  async newestChain(work: Work): Promise<number> {
    return (await this.#chains(work)).at(-1)?.number ?? 0;
  }

  /** Returns each chain's end, oldest first. Skips forbidden chains, unless `onRefused` throws. */
  async ends(
    work: Work,
    onRefused: (chain: number, refusal: BackupError) => void = () => {},
  ): Promise<ChainEnd[]> {
    const ends = await mapConcurrently(this.#parent, await this.#chains(work), async (chain) => {
      const head = await readHead(chain, { keys: this.#keys, signal: work.signal }).catch(
        (error: unknown) => onRefused(chain.number, refusedFileOrThrow(error)),
      );
      work.onProgress();
      return head ? [{ ...head, chain: chain.number, branch: branchOf(head) }] : [];
    });
    return ends.flat();
  }

  /** Returns the manifest of a segment, or null if it is missing, damaged or refused. */
  async manifestAt({ chain, number }: SegmentPosition, { signal }: Work): Promise<Manifest | null> {
    const found = await segmentManifest(this.#chainOf(chain), number, signal).catch(
      refusedFileOrThrow,
    );
    return found instanceof BackupError ? null : found;
  }

  /** Returns whether no segment follows this one. It takes one request. */
  async isLast({ chain, number }: SegmentPosition, { signal }: Work): Promise<boolean> {
    const next = await segmentManifest(this.#chainOf(chain), number + 1, signal).catch(
      refusedFileOrThrow,
    );
    return next instanceof BackupError && next.code !== "target";
  }

  /** Returns whether a segment is still in the target, and the last of its chain. */
  async isEnd(last: StoredSegment, work: Work): Promise<boolean> {
    const found = await this.manifestAt(last, work);
    return found !== null && isSameSegment(found, last.manifest) && this.isLast(last, work);
  }

  /** Reads a segment. Returns null if it is missing, damaged or refused, or has another key. */
  async open({ chain, number, manifest }: ChainEnd, work: Work): Promise<StoredSegment | null> {
    try {
      const options = { key: this.#key, signal: work.signal };
      const segment = await openSegment(this.#chainOf(chain), number, options);
      const { state } = await outlineOf(segment.manifest, batchesOf(segment), work.onProgress);
      return { chain, number, manifest, state };
    } catch (error) {
      if (!(error instanceof BackupError) || isOutage(error)) {
        throw error;
      }
      return null;
    }
  }

  /** Returns the backup in a folder, if it is complete, of this cluster, and has its key. */
  async base(folder: string, { signal }: Work): Promise<BaseBackup | null> {
    const found = await findBackup(folder, this.#parent.below(folder), signal);
    const manifest = found?.manifest;
    const problem =
      manifest && (await checkFiles(this.#parent.below(folder), manifest, "sizes", signal));
    const failure = problem ?? found?.problem;
    if (failure && isOutage(failure)) {
      throw failure;
    }
    const isOwn = manifest?.cluster_id === this.#clusterId && problem === null;
    const hasKey = isOwn && (this.#key ? keyFor(manifest, this.#keys) : !manifest.encryption);
    return hasKey ? (found as BaseBackup) : null;
  }

  async folders({ signal }: Work): Promise<readonly string[]> {
    return (await this.#parent.list(signal))?.folders ?? [];
  }

  /** Returns the highest revision of the cluster's backups. */
  async highestBackup({ signal }: Work): Promise<number> {
    const onRefused = (_: Chain, problem: BackupError): void => void refusedFileOrThrow(problem);
    const options = { signal, cluster: this.#clusterId, onRefused };
    const { backups } = await scanArchive(this.#parent, options);
    const own = backups.filter(({ manifest }) => manifest?.cluster_id === this.#clusterId);
    return Math.max(0, ...own.map(({ manifest }) => manifest?.revision ?? 0));
  }

  /** Returns a fingerprint of the last segment of each readable history in the target. */
  async marks({ signal }: Work): Promise<string[]> {
    const onRefused = ({ cluster }: Chain, problem: BackupError): void => {
      if (this.#clusterId.startsWith(cluster) && isOutage(problem)) {
        throw problem;
      }
    };
    const { histories } = await scanArchive(this.#parent, { signal, onRefused });
    return histories.flatMap((history) => headOf(history) ?? []).map(headFingerprint);
  }

  /**
   * Reconstructs the bases and time spans of a chain whose segments were written without lineage.
   */
  async adopt(last: StoredSegment, { signal }: Work): Promise<Pick<Lineage, "bases" | "spans">> {
    const { chains } = await scanArchive(this.#parent, { signal, cluster: this.#clusterId });
    const stretches = chains.find(({ chain }) => chain.number === last.chain)?.stretches ?? [];
    const bases = stretches
      .flatMap((stretch) => stretch.bases)
      .map(({ name: folder, manifest: { backup_id: id, taken_at: takenAt } }) => {
        return { folder, id, segment: last.number, at_ms: Date.parse(takenAt) };
      });
    return { bases, spans: [unwatchedSpan(last)] };
  }

  /**
   * Checks that a chain has no holes, as a restore would, and scrubs some files. Successive calls
   * cover all files that its end needs. `weight` scales the scrubbing budget.
   */
  async inspect(
    last: StoredSegment,
    base: BaseBackup,
    weight: number,
    work: Work,
  ): Promise<Inspection> {
    const subject = `${last.chain} ${base.manifest.backup_id}`;
    if (this.#scrub.subject !== subject) {
      this.#scrub = { ...this.#scrub, subject, next: 0 };
      this.#large.clear();
    }
    const scrub = this.#scrub;
    scrub.listed = scrub.listed < last.number ? scrub.listed + 1000 : 1;
    const { stretches, problems, refusal } = await scanChain(this.#chainOf(last.chain), [base], {
      ...{ keys: this.#keys, signal: work.signal, listsAfter: scrub.listed - 1 },
    });
    const stretch = stretches.find((it) => it.last >= last.number && it.bases.length > 0);
    const lost = [...problems.keys()].sort((a, b) => a - b);
    const cause = problems.get(lost.at(-1) ?? 0) ?? refusal?.message;
    const found = stretch
      ? ((await this.#scrubNextFiles(stretch, base, weight, work)) ??
        (await this.#scrubLargePart(weight, work)))
      : { problem: cause ?? "segments after its base are gone", lost: [] };
    return { problem: found.problem, lost: [...lost, ...found.lost].slice(-lostMax) };
  }

  async #scrubNextFiles(
    stretch: Stretch,
    base: BaseBackup,
    weight: number,
    work: Work,
  ): Promise<Inspection | null> {
    const scrub = this.#scrub;
    const { chain } = stretch;
    const { signal } = work;
    scrub.creditBytes = Math.min(scrubBytes, scrub.creditBytes + weight * scrubBytes);
    for (let left = scrubFiles; left > 0 && scrub.creditBytes > 0; left--) {
      const number = scrub.next;
      const target = number === 0 ? base.target : segmentTarget(chain, number);
      const found =
        number === 0
          ? base.manifest
          : await segmentManifest(chain, number, signal).catch(refusedFileOrThrow);
      const bytes = found instanceof BackupError ? 0 : storedBytesOf(found);
      const depth = bytes <= scrubBytesMax ? "bytes" : "sizes";
      const problem =
        found instanceof BackupError
          ? found
          : await checkFiles(target, found, depth, signal, work.onProgress);
      if (problem !== null) {
        return inspectionOf(number, problem);
      }
      if (depth === "sizes" && !this.#large.has(number)) {
        const check = new GradualCheck(target, (found as Manifest).files);
        this.#large.set(number, { check, bytes });
      }
      scrub.creditBytes -= depth === "bytes" ? bytes : 0;
      scrub.next =
        number === 0 ? await firstSegmentAfter(stretch, base.manifest, signal) : number + 1;
      if (scrub.next > stretch.last) {
        scrub.next = 0;
        break;
      }
    }
    return null;
  }

  /** Reads the next part of a large base or segment. */
  async #scrubLargePart(weight: number, { signal, onProgress }: Work): Promise<Inspection> {
    const [[number, large] = [0, null]] = this.#large;
    if (large === null) {
      return { problem: null, lost: [] };
    }
    const share = Math.max(parts.bytesMin, large.bytes / parts.countMax);
    const bytes = Math.ceil(Math.min(weight * share, scrubBytesMax));
    const problem = await large.check.advance(bytes, signal, onProgress);
    if (large.check.isOver) {
      this.#large.delete(number);
    }
    return problem === null ? { problem, lost: [] } : inspectionOf(number, problem);
  }

  /** Stores a segment. Rejects if its place is taken, so two nodes cannot fork a chain. */
  append(
    { chain, number }: SegmentPosition,
    stream: AsyncIterable<Uint8Array>,
    lineage: (() => Lineage) | undefined,
    { signal, onProgress }: Work,
  ): Promise<Manifest> {
    const options = { key: this.#key, signal, onKeys: onProgress, lineage };
    return writeBackup(segmentTarget(this.#chainOf(chain), number), stream, options);
  }

  /** Stores the sign of life of a chain. */
  sign({ chain, manifest }: StoredSegment, { signal }: Work): Promise<void> {
    return writeSignOfLife(this.#chainOf(chain), manifest, { key: this.#key, signal });
  }

  async #chains({ signal }: Work): Promise<Chain[]> {
    const all = await listChains(this.#parent, signal);
    return all.filter(({ cluster }) => this.#clusterId.startsWith(cluster));
  }

  #chainOf(number: number): Chain {
    // The id of a cluster consists of hexadecimal digits.
    return chainIn(this.#parent, chainName(this.#clusterId, number)) as Chain;
  }
}

/** Returns whether the target itself has failed, so that the file may well be intact. */
function isOutage(error: BackupError): boolean {
  return error.code === "target" && !isRefusedFile(error);
}

/** Converts a problem of a segment (0 is the base). A forbidden file does not count as lost. */
function inspectionOf(number: number, problem: BackupError): Inspection {
  if (isOutage(problem)) {
    throw problem;
  }
  const isLost = number > 0 && problem.code !== "target";
  return { problem: problem.message, lost: isLost ? [number] : [] };
}
