import {
  type QueueJobState,
  jobWithRest,
  type MaybeJob,
  withJob,
} from "../../commands/job-state.ts";
import { groupTtlMs } from "../../commands/key-commands.ts";
import { withManifest } from "../../commands/large-manifest.ts";
import type { RestoredTime } from "../../commands/restore-commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { FeedChange, FeedKey, FeedVersion } from "../../feed/changes.ts";
import { stateLimits } from "../../state/state-limits.ts";
import { clockSlackMs } from "../files/lineage.ts";
import type { Manifest } from "../files/manifest.ts";
import type {
  AnswerRecord,
  BackupRecord,
  GroupRecord,
  KeyBackupRecord,
} from "../records/records.ts";
import type { ChangeRecord, SegmentNamespace } from "../records/segment-records.ts";
import { ambiguousTime } from "../targets/backup-error.ts";
import { KeyMarks } from "./key-marks.ts";
import {
  type SegmentRange,
  checkSuccessor,
  numbersOf,
  type OpenSegment,
  outlineOf,
  readSegments,
  type SegmentOutline,
} from "./read-segments.ts";

/** The key in `LastChanges.keys` for the changes of kept answers. No shard has this id. */
export const answersSection = -1;
/** Maximum age of the kept answers that are restored. It allows for a minute of clock skew. */
const answerAgeMsMax = stateLimits.answersKeptMs + 60_000;

/** The changes of the native keys, of the kept answers, or of one namespace. */
export interface ChangedKeys {
  /** For each key, twice the number of its last change, plus 1 if the key exists after it. */
  readonly marks: KeyMarks;
  /** The segments that have such changes, each with the number of its first change of any kind. */
  readonly segments: Map<number, number>;
  revision: number;
  /** Number of the keys that exist after their last change. */
  count: number;
}

/** A TTL group after its last change. The revision is 0 if it is known only from its keys. */
interface GroupState {
  readonly name: Uint8Array;
  readonly revision: number;
  readonly time: RestoredTime | null;
}

/** Locates a moment that is not exactly the end of a segment. */
export interface MomentCut {
  /**
   * The time of the last segment before the moment, or null if the clock has jumped since. The
   * shards were polled after that time, so the segment may contain slightly later changes.
   */
  readonly lateMs: number | null;
  /** Whether the moment lies inside the next segment, which covers `sinceMs` to `untilMs`. */
  readonly isInside: boolean;
  readonly sinceMs: number;
  readonly untilMs: number;
  /** Whether the lineages show that a namespace was deleted between these times. */
  readonly hasDeletion?: boolean;
}

/** The moment up to which changes are applied, and the revision of the base. */
export interface FoldOptions {
  readonly atMs: number;
  readonly baseRevision: number;
  /** Without it, all segments are applied in full, and `atMs` is used only to age times to live. */
  readonly cut?: MomentCut | null;
  /** Times to live are aged only from this time on, because the clock may have jumped before it. */
  readonly steadyMs?: number;
  readonly isWhole?: true;
  readonly onSegment?: (() => void) | undefined;
}

/**
 * Finds the last change of each key in a range of segments, in two passes. `find` records only
 * where each such change is. `lastOf` reads the segments again and yields the changes.
 */
export class LastChanges {
  /** The changed keys, by `ChangeRecord.namespace`; see also `answersSection`. */
  readonly keys = new Map<number, ChangedKeys>();
  readonly groups = new Map<string, GroupState>();
  /** The shards of the namespaces that were created after the base. */
  readonly created = new Set<number>();
  /** The last segment that is applied in full. */
  whole: SegmentOutline | null = null;
  /** The namespaces at the end of the segment in which the moment lies. */
  later: readonly SegmentNamespace[] = [];
  readonly #segments: SegmentRange;
  readonly #options: FoldOptions;
  readonly #answerCutoff: AnswerCutoff;
  #count = 0;

  private constructor(segments: SegmentRange, options: FoldOptions, last: Manifest) {
    this.#answerCutoff = answerCutoffOf(last, options.atMs);
    this.#segments = segments;
    this.#options = options;
  }

  /** Runs the first pass. Throws an `ArchiveRefusal` if a wrong clock hides the moment. */
  static async find(segments: SegmentRange, options: FoldOptions): Promise<LastChanges> {
    const found = new LastChanges(segments, options, (await segments.open(segments.last)).manifest);
    const bounds = options.cut ? await found.#boundsOf(options.cut) : null;
    let before: Manifest | null = null;
    for await (const segment of readSegments(segments, numbersOf(segments))) {
      checkSuccessor(before, segment.manifest);
      await found.#add(segment, bounds);
      before = segment.manifest;
      options.onSegment?.();
    }
    return found;
  }

  async #add(segment: OpenSegment, bounds: ReadonlyMap<number, number> | null): Promise<void> {
    const { manifest, number } = segment;
    const isAfterBase = manifest.revision > this.#options.baseRevision;
    const isWhole = !this.#options.cut?.isInside || number < this.#segments.last;
    const first = this.#count;
    const outline = await outlineOf(manifest, segment.records(), (record) => {
      if (record.type !== "change") {
        return;
      }
      const { namespace, change } = record;
      const ordinal = this.#count++;
      const made = withCorrectedTime(record, manifest);
      if (change.type === "answer" && !this.keepsAnswersOf(number, made.atMs)) {
        return;
      }
      const isBounded = bounds !== null && (namespace === 0 || !isWhole);
      // Before the base, the name of a namespace may have belonged to another one.
      if (
        (namespace === 0 || isAfterBase) &&
        (!isBounded || change.revision <= (bounds.get(namespace) ?? 0))
      ) {
        this.#recordChange(made, ordinal)?.segments.set(number, first);
      }
    });
    const { namespaces } = outline.state;
    namespaces
      .filter(({ isNew }) => isNew && isAfterBase)
      .forEach(({ shard }) => this.created.add(shard));
    [this.whole, this.later] = isWhole ? [outline, []] : [this.whole, namespaces];
  }

  /**
   * Returns for each namespace the highest revision that was written by the moment. All changes up
   * to it are applied, whatever their timestamps, so the state is consistent. Implausible
   * timestamps are ignored.
   */
  async #boundsOf({ lateMs, isInside, sinceMs, untilMs }: MomentCut): Promise<Map<number, number>> {
    const { atMs, baseRevision } = this.#options;
    const { first, last } = this.#segments;
    const bounds = new Map([[0, baseRevision]]);
    const implausible = new Map<number, number>();
    const raise = (map: Map<number, number>, namespace: number, revision: number): unknown =>
      map.set(namespace, Math.max(map.get(namespace) ?? 0, revision));
    /** The lowest revisions that were clearly made after the moment. */
    const later = new Map<number, number>();
    /** The last revision of each namespace that has been read. */
    const read = new Map<number, number>();
    const range = { first: Math.max(first, last - Number(isInside)), last };
    for await (const segment of readSegments(this.#segments, numbersOf(range))) {
      const { manifest } = segment;
      const isOver = !isInside || segment.number < last;
      raise(bounds, 0, isOver ? (manifest.lowest_revision ?? 0) : 0);
      await outlineOf(manifest, segment.records(), (record) => {
        if (record.type !== "change" || (!isOver && atMs <= sinceMs)) {
          return;
        }
        const { namespace, change, atMs: madeMs } = record;
        // All changes of one revision, such as a large deletion, have the time of the first one.
        if (namespace !== 0 && read.get(namespace) === change.revision) {
          return;
        }
        read.set(namespace, change.revision);
        const isPlausible = isOver
          ? lateMs !== null && madeMs <= lateMs + clockSlackMs
          : madeMs >= sinceMs - clockSlackMs && madeMs <= untilMs + clockSlackMs;
        if (isPlausible ? madeMs <= atMs : isOver) {
          raise(bounds, namespace, change.revision);
        } else if (!isPlausible) {
          raise(implausible, namespace, change.revision);
        } else if (madeMs > atMs + clockSlackMs) {
          later.set(namespace, Math.min(later.get(namespace) ?? Infinity, change.revision));
        }
      });
      const isWithin = ([namespace, revision]: [number, number]): boolean =>
        revision <= (bounds.get(namespace) ?? 0);
      if (![...implausible].every(isWithin) || [...later].some(isWithin)) {
        const ends = [last - 1, last].map((it) => manifest.backup_id.replace(/\d+$/, String(it)));
        throw ambiguousTime("a node with a wrong clock has made changes near that moment", ends);
      }
    }
    return bounds;
  }

  /** Returns whether a retry may still need the answers that were given at a time in a segment. */
  keepsAnswersOf(segment: number, atMs: number): boolean {
    return segment > this.#answerCutoff.segment || atMs >= this.#answerCutoff.atMs;
  }

  #recordChange(record: ChangeRecord, ordinal: number): ChangedKeys | null {
    const { change, atMs } = record;
    const namespace = sectionOf(record);
    const { key, revision } = change;
    if (change.type === "group") {
      this.#setGroup({
        name: key,
        revision,
        time: change.time && this.timeLeft(change.time, atMs),
      });
      return null;
    }
    if (change.type === "key" && change.group !== null) {
      const { name, ttlMs } = change.group;
      this.#setGroup({ name, revision: 0, time: { ttlMs, remainingMs: ttlMs } });
    }
    const keys = this.keys.get(namespace) ?? {
      marks: new KeyMarks(),
      segments: new Map(),
      revision,
      count: 0,
    };
    this.keys.set(namespace, keys);
    const mark = 2 * ordinal + Number(exists(change));
    keys.count += (mark % 2) - ((keys.marks.raise(key, revision, mark) ?? 0) % 2);
    keys.revision = Math.max(keys.revision, revision);
    return keys;
  }

  #setGroup(group: GroupState): void {
    const text = latin1Of(group.name);
    if (group.revision > (this.groups.get(text)?.revision ?? -1)) {
      // The copy does not keep the whole batch in memory.
      this.groups.set(text, { ...group, name: new Uint8Array(group.name) });
    }
  }

  /** Returns the time to live that remains at the moment. It was last measured at `sinceMs`. */
  timeLeft({ ttlMs, remainingMs }: RestoredTime, sinceMs: number): RestoredTime {
    const { atMs, steadyMs = 0 } = this.#options;
    return {
      ttlMs,
      remainingMs: Math.max(0, remainingMs - Math.max(0, atMs - Math.max(steadyMs, sinceMs))),
    };
  }

  /** Like `timeLeft`, for the delay of a job. It must not end early if clocks differ a little. */
  jobAt(record: MaybeJob, sinceMs: number): QueueJobState | undefined {
    return jobWithRest(
      record,
      (ms) => this.timeLeft({ ttlMs: ms, remainingMs: ms }, sinceMs + clockSlackMs).remainingMs,
    );
  }

  /** Returns the TTL groups that exist after their last change. */
  groupRecords(): GroupRecord[] {
    return [...this.groups.values()].flatMap(({ name, time }) =>
      time ? { type: "group", name, ...time } : [],
    );
  }

  /** Yields the last change of each key, also if it is a deletion, and the parts of its value. */
  async *lastOf(namespace: number): AsyncGenerator<readonly BackupRecord[]> {
    const keys = this.keys.get(namespace);
    for await (const segment of readSegments(this.#segments, keys?.segments.keys() ?? [])) {
      let ordinal = keys?.segments.get(segment.number) ?? 0;
      let isWanted = false;
      const isLast = (key: Uint8Array, at: number): boolean =>
        Math.floor((keys?.marks.get(key) ?? -2) / 2) === at;
      for await (const records of segment.records()) {
        const wanted = records.filter((record) => {
          if (record.type === "change") {
            const at = ordinal++;
            return sectionOf(record) === namespace && isLast(record.change.key, at);
          }
          isWanted =
            record.type === "upload"
              ? isLast(record.key, ordinal)
              : isWanted && record.type === "chunk";
          return isWanted;
        });
        yield wanted.map((it) =>
          it.type === "change" ? withCorrectedTime(it, segment.manifest) : it,
        );
      }
    }
  }

  /** Yields the records that a backup would have for the changed keys that exist. */
  async *recordsOf(namespace: number): AsyncGenerator<readonly BackupRecord[]> {
    const leases = new Set([0n]);
    for await (const records of this.lastOf(namespace)) {
      yield records.flatMap((record): BackupRecord | BackupRecord[] => {
        if (record.type !== "change") {
          return record;
        }
        const { change, atMs } = record;
        if (change.type === "key") {
          return this.#keyRecord(change, atMs);
        }
        return change.type === "version" && exists(change) ? versionRecords(change, leases) : [];
      });
    }
  }

  /** Yields the last change of each kept answer. An acknowledged one has an empty outcome. */
  async *answers(): AsyncGenerator<readonly AnswerRecord[]> {
    for await (const records of this.lastOf(answersSection)) {
      yield records.flatMap((it) => {
        if (it.type !== "change" || it.change.type !== "answer") {
          return [];
        }
        const { type, key: name, resource, client, fingerprint, outcome } = it.change;
        return { type, name, resource, client, fingerprint, outcome };
      });
    }
  }

  #keyRecord({ key, record, group }: FeedKey, atMs: number): KeyBackupRecord[] {
    if (record === null) {
      return [];
    }
    const { value, contentType, version, createRevision, modRevision, large } = record;
    const ttlMs = record.ttlMs === groupTtlMs ? null : record.ttlMs;
    // Without the remaining time, a write counts as a renewal, so no key expires early.
    const remainingMs =
      ttlMs && this.timeLeft({ ttlMs, remainingMs: record.expiresInMs ?? ttlMs }, atMs).remainingMs;
    const job = this.jobAt(record, atMs);
    const rest = {
      version,
      createRevision,
      modRevision,
      ttlMs,
      remainingMs,
      group: group?.name ?? null,
    };
    return [
      withJob(
        job,
        withManifest<KeyBackupRecord>(large, { type: "key", key, value, contentType, ...rest }),
      ),
    ];
  }
}

/** Answers have expired if they are in a segment up to `segment`, and were given before `atMs`. */
interface AnswerCutoff {
  readonly segment: number;
  readonly atMs: number;
}

/** Goes back by `answerAgeMsMax` from the moment. Jumps of the clock and pauses do not count. */
function answerCutoffOf({ lineage }: Manifest, momentMs: number): AnswerCutoff {
  if (lineage === undefined) {
    return { segment: Infinity, atMs: momentMs - answerAgeMsMax };
  }
  let leftMs = answerAgeMsMax;
  for (const [at, span] of lineage.spans.toReversed().entries()) {
    const untilMs = at === 0 ? Math.min(span.until_ms, momentMs) : span.until_ms;
    if (untilMs - span.from_ms >= leftMs) {
      return { segment: span.last, atMs: untilMs - leftMs };
    }
    leftMs -= Math.max(0, untilMs - span.from_ms);
  }
  return { segment: 0, atMs: 0 };
}

function sectionOf({ namespace, change }: ChangeRecord): number {
  return change.type === "answer" ? answersSection : namespace;
}

/** Returns the earliest time that a change of a segment can have. */
export function earliestIn({ lineage }: Manifest): number {
  return (lineage?.since_ms ?? 0) - clockSlackMs;
}

/** Corrects the time of a change from a clock that was behind, so that no key expires early. */
function withCorrectedTime(record: ChangeRecord, manifest: Manifest): ChangeRecord {
  return record.atMs < earliestIn(manifest) ? { ...record, atMs: earliestIn(manifest) } : record;
}

function exists(change: FeedChange): boolean {
  return change.type === "version"
    ? change.version > 0
    : change.type === "key" && change.record !== null;
}

/** Returns a key of a namespace, after its lease if that is not among `leases` yet. */
function versionRecords(change: FeedVersion, leases: Set<bigint>): BackupRecord[] {
  const { key, value, createRevision, revision: modRevision, version, lease, ttlSeconds } = change;
  const record = {
    type: "namespace_key",
    key,
    value,
    createRevision,
    modRevision,
    version,
    lease,
  } as const;
  const isKnown = leases.has(lease);
  leases.add(lease);
  return isKnown ? [record] : [{ type: "lease", id: lease, ttlSeconds }, record];
}
