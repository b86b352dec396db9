import {
  branchOf,
  eachIn,
  headOf,
  markOf,
  surveyArchive,
} from "../../../../storage/backup/archive.ts";
import { checkFiles, findBackup } from "../../../../storage/backup/catalog.ts";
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
  writeSign,
} from "../../../../storage/backup/chains.ts";
import { openSegment } from "../../../../storage/backup/continuous/open-segment.ts";
import { batchesOf, outlineOf } from "../../../../storage/backup/continuous/read-segments.ts";
import type { BackupKey } from "../../../../storage/backup/encryption.ts";
import { BackupError } from "../../../../storage/backup/failure.ts";
import type { Lineage, SegmentPlace } from "../../../../storage/backup/lineage.ts";
import { keyFor, type Manifest, storedBytesOf } from "../../../../storage/backup/manifest.ts";
import type { SegmentRecord } from "../../../../storage/backup/segment-records.ts";
import type { Target } from "../../../../storage/backup/target.ts";
import {
  type Base,
  firstSegmentAfter,
  type Stretch,
  surveyChain,
  unwatchedSpan,
} from "../../../../storage/backup/timeline.ts";
import { writeBackup } from "../../../../storage/backup/write.ts";
import type { Work } from "../schedule/store.ts";

/** A complete segment. Its manifest has the newest lineage of its chain. */
export interface StoredSegment extends SegmentPlace {
  readonly manifest: Manifest;
  readonly state: SegmentRecord;
}

/** The newest segment that a chain is known to have had. */
export interface ChainEnd extends SegmentPlace, ChainHead {
  readonly branch: number;
}

/** The result of a look at a chain and its base. */
export interface Inspection {
  /** Why the end of the chain cannot be restored from the base, or null. */
  readonly problem: string | null;
  /** Segments that are missing or damaged. */
  readonly lost: readonly number[];
}

/** Each inspection reads some files completely: this number, and this many bytes on average. */
const patrolFiles = 8;
const patrolBytes = 2 * 1024 * 1024;
/** Of a larger backup or segment, it compares only the sizes. */
const patrolBytesMax = 64 * 1024 * 1024;
const lostMax = 16;

/** The part of a target that continuous backup of one cluster uses. */
export class TargetArchive {
  readonly #parent: Target;
  readonly #key: BackupKey | null;
  readonly #keys: readonly BackupKey[];
  readonly #clusterId: string;
  /** The next segment to read, or 0 for the base, and the next one after which to list. */
  #patrol = { subject: "", next: 0, listed: 0, creditBytes: 0 };

  constructor(parent: Target, key: BackupKey | null, clusterId: string) {
    [this.#parent, this.#key, this.#clusterId] = [parent, key, clusterId];
    this.#keys = key === null ? [] : [key];
  }

  /** Returns the highest number of a chain of the cluster, or 0. */
  async newestChain(work: Work): Promise<number> {
    return (await this.#chains(work)).at(-1)?.number ?? 0;
  }

  /** Returns the ends of the cluster's chains, oldest first. */
  async ends(work: Work): Promise<ChainEnd[]> {
    const ends = await eachIn(this.#parent, await this.#chains(work), async (chain) => {
      const head = await readHead(chain, { keys: this.#keys, signal: work.signal });
      work.onProgress();
      return head ? [{ ...head, chain: chain.number, branch: branchOf(head) }] : [];
    });
    return ends.flat();
  }

  /** Returns the manifest of a segment, or null if it is missing or damaged. */
  async manifestAt({ chain, number }: SegmentPlace, { signal }: Work): Promise<Manifest | null> {
    const found = await segmentManifest(this.#chainOf(chain), number, signal);
    return found instanceof BackupError ? null : found;
  }

  /** Returns whether a segment is still in the target, and the last of its chain. */
  async isEnd(last: StoredSegment, work: Work): Promise<boolean> {
    const found = await this.manifestAt(last, work);
    const next = await this.manifestAt({ ...last, number: last.number + 1 }, work);
    return found !== null && isSameSegment(found, last.manifest) && next === null;
  }

  /** Reads a segment. Returns null if it is missing, damaged, or has another key. */
  async open({ chain, number, manifest }: ChainEnd, work: Work): Promise<StoredSegment | null> {
    try {
      const options = { key: this.#key, signal: work.signal };
      const segment = await openSegment(this.#chainOf(chain), number, options);
      const { state } = await outlineOf(segment.manifest, batchesOf(segment), work.onProgress);
      return { chain, number, manifest, state };
    } catch (error) {
      if (!(error instanceof BackupError) || error.code === "target") {
        throw error;
      }
      return null;
    }
  }

  /** Returns the backup in a folder, if it is complete, of this cluster, and has its key. */
  async base(folder: string, { signal }: Work): Promise<Base | null> {
    const found = await findBackup(folder, this.#parent.below(folder), signal);
    const manifest = found?.manifest;
    const problem =
      manifest && (await checkFiles(this.#parent.below(folder), manifest, "sizes", signal));
    const failure = problem ?? found?.problem;
    if (failure?.code === "target") {
      throw failure;
    }
    const isOwn = manifest?.cluster_id === this.#clusterId && problem === null;
    const hasKey = isOwn && (this.#key ? keyFor(manifest, this.#keys) : !manifest.encryption);
    return hasKey ? (found as Base) : null;
  }

  /** Returns the names of the folders in the target. */
  async folders({ signal }: Work): Promise<readonly string[]> {
    return (await this.#parent.list(signal))?.folders ?? [];
  }

  /** Returns the highest revision of the cluster's backups. */
  async highestBackup({ signal }: Work): Promise<number> {
    const { backups } = await surveyArchive(this.#parent, { signal, cluster: this.#clusterId });
    const own = backups.filter(({ manifest }) => manifest?.cluster_id === this.#clusterId);
    return Math.max(0, ...own.map(({ manifest }) => manifest?.revision ?? 0));
  }

  /** Returns the marks of the ends of the histories, except for foreign ones that are refused. */
  async marks({ signal }: Work): Promise<string[]> {
    const onRefused = ({ cluster }: Chain, problem: BackupError): void => {
      if (this.#clusterId.startsWith(cluster)) {
        throw problem;
      }
    };
    const { histories } = await surveyArchive(this.#parent, { signal, onRefused });
    return histories.flatMap((history) => headOf(history) ?? []).map(markOf);
  }

  /** Returns what a lineage would say about the segments of a chain that have none. */
  async adopt(last: StoredSegment, { signal }: Work): Promise<Pick<Lineage, "bases" | "spans">> {
    const { chains } = await surveyArchive(this.#parent, { signal, cluster: this.#clusterId });
    const stretches = chains.find(({ chain }) => chain.number === last.chain)?.stretches ?? [];
    const bases = stretches
      .flatMap((stretch) => stretch.bases)
      .map(({ name: folder, manifest: { backup_id: id, taken_at: takenAt } }) => {
        return { folder, id, segment: last.number, at_ms: Date.parse(takenAt) };
      });
    return { bases, spans: [unwatchedSpan(last)] };
  }

  /** Surveys a chain as a restore does. Successive calls also read all that its end needs. */
  async inspect(last: StoredSegment, base: Base, work: Work): Promise<Inspection> {
    const subject = `${last.chain} ${base.manifest.backup_id}`;
    if (this.#patrol.subject !== subject) {
      this.#patrol = { ...this.#patrol, subject, next: 0 };
    }
    const patrol = this.#patrol;
    patrol.listed = patrol.listed < last.number ? patrol.listed + 1000 : 1;
    const { stretches, problems } = await surveyChain(this.#chainOf(last.chain), [base], {
      ...{ keys: this.#keys, signal: work.signal, listsAfter: patrol.listed - 1 },
    });
    const stretch = stretches.find((it) => it.last >= last.number && it.bases.length > 0);
    const lost = [...problems.keys()].sort((a, b) => a - b);
    const found = stretch
      ? await this.#readSome(stretch, base, work)
      : { problem: problems.get(lost.at(-1) ?? 0) ?? "segments after its base are gone", lost: [] };
    return { problem: found.problem, lost: [...lost, ...found.lost].slice(-lostMax) };
  }

  async #readSome(stretch: Stretch, base: Base, work: Work): Promise<Inspection> {
    const [patrol, { chain }, { signal }] = [this.#patrol, stretch, work];
    patrol.creditBytes = Math.min(patrolBytes, patrol.creditBytes + patrolBytes);
    for (let left = patrolFiles; left > 0 && patrol.creditBytes > 0; left--) {
      const number = patrol.next;
      const target = number === 0 ? base.target : segmentTarget(chain, number);
      const found = number === 0 ? base.manifest : await segmentManifest(chain, number, signal);
      const bytes = found instanceof BackupError ? 0 : storedBytesOf(found);
      const depth = bytes <= patrolBytesMax ? "bytes" : "sizes";
      const problem =
        found instanceof BackupError
          ? found
          : await checkFiles(target, found, depth, signal, work.onProgress);
      if (problem?.code === "target") {
        throw problem;
      } else if (problem !== null) {
        return { problem: problem.message, lost: number === 0 ? [] : [number] };
      }
      patrol.creditBytes -= depth === "bytes" ? bytes : 0;
      patrol.next =
        number === 0 ? await firstSegmentAfter(stretch, base.manifest, signal) : number + 1;
      if (patrol.next > stretch.last) {
        patrol.next = 0;
        break;
      }
    }
    return { problem: null, lost: [] };
  }

  /** Stores a segment. Rejects if its place is taken, so two nodes cannot fork a chain. */
  append(
    { chain, number }: SegmentPlace,
    stream: AsyncIterable<Uint8Array>,
    lineage: (() => Lineage) | undefined,
    { signal, onProgress }: Work,
  ): Promise<Manifest> {
    const options = { key: this.#key, signal, onKeys: onProgress, lineage };
    return writeBackup(segmentTarget(this.#chainOf(chain), number), stream, options);
  }

  /** Stores the sign of life of a chain. */
  sign({ chain, manifest }: StoredSegment, { signal }: Work): Promise<void> {
    return writeSign(this.#chainOf(chain), manifest, { key: this.#key, signal });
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
