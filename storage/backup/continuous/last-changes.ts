import { groupTtlMs } from "../../commands/key-commands.ts";
import { withManifest } from "../../commands/manifest.ts";
import type { RestoredTime } from "../../commands/restore-commands.ts";
import { textOf } from "../../disk/key-ranges.ts";
import type { FeedChange, FeedKey, FeedVersion } from "../../feed/changes.ts";
import type { BackupRecord, GroupRecord, KeyBackupRecord } from "../records.ts";
import type { ChangeRecord, SegmentNamespace } from "../segment-records.ts";
import type { Segments } from "./open-segment.ts";
import { KeyMarks } from "./key-marks.ts";
import {
  checkSuccessor,
  numbersOf,
  type OpenSegment,
  outlineOf,
  readSegments,
  type SegmentOutline,
} from "./read-segments.ts";
import { takenAtMs } from "../timeline.ts";

/** The changes of the native keys, or of one namespace. */
export interface ChangedKeys {
  /** For each key, twice the number of its last change, plus 1 if the key exists after it. */
  readonly marks: KeyMarks;
  /** The segments that have such changes, each with the number of its first change of any kind. */
  readonly segments: Map<number, number>;
  revision: number;
  /** Number of the keys that exist after their last change. */
  count: number;
}

/** The state of a TTL group after its last change. Revision 0: only its keys have named it. */
interface GroupState {
  readonly name: Uint8Array;
  readonly revision: number;
  readonly time: RestoredTime | null;
}

/** The moment up to which changes count, and the revision of a base that has the earlier ones. */
export interface FoldTerms {
  readonly atMs: number;
  readonly baseRevision: number;
  /** Whether all segments count, whatever their times say. `atMs` then only ages times to live. */
  readonly isWhole?: boolean;
  readonly onSegment?: (() => void) | undefined;
}

/** Finds the last change of each key in some segments, and reads the segments again for them. */
export class LastChanges {
  /** By the shard of their namespace; see `ChangeRecord`. */
  readonly keys = new Map<number, ChangedKeys>();
  readonly groups = new Map<string, GroupState>();
  /** The shards of the namespaces that were created after the base. */
  readonly created = new Set<number>();
  /** The last segment that counts as a whole. */
  whole: SegmentOutline | null = null;
  /** The namespaces at the end of the segment in which the moment lies. */
  later: readonly SegmentNamespace[] = [];
  readonly #segments: Segments;
  readonly #terms: FoldTerms;
  #count = 0;

  private constructor(segments: Segments, terms: FoldTerms) {
    this.#segments = segments;
    this.#terms = terms;
  }

  /** Reads and checks the segments as far as the moment needs them. */
  static async find(segments: Segments, terms: FoldTerms): Promise<LastChanges> {
    const found = new LastChanges(segments, terms);
    let before: OpenSegment | null = null;
    for await (const segment of readSegments(segments, numbersOf(segments))) {
      const { manifest } = segment;
      checkSuccessor(before?.manifest ?? null, manifest);
      if (before !== null) {
        await found.#add(before, await found.#ceilingOf(before, segment));
      }
      before = segment;
      terms.onSegment?.();
      if (
        !terms.isWhole &&
        takenAtMs(manifest) >= terms.atMs &&
        manifest.revision >= terms.baseRevision
      ) {
        break;
      }
    }
    if (before !== null) {
      await found.#add(before, Infinity);
    }
    return found;
  }

  /**
   * Returns the highest revision of native keys that counts in a segment. A segment has the time at
   * which the shards were asked, so the last one before the moment may have changes after it.
   */
  async #ceilingOf(segment: OpenSegment, next: OpenSegment): Promise<number> {
    if (this.#terms.isWhole || takenAtMs(next.manifest) <= this.#terms.atMs) {
      return Infinity;
    }
    const bounds = [await this.#boundsIn(segment), await this.#boundsIn(next)];
    return Math.max(...bounds.map((each) => each.get(0) ?? 0));
  }

  async #add(segment: OpenSegment, ceiling: number): Promise<void> {
    const { manifest, number } = segment;
    const { atMs, baseRevision } = this.#terms;
    const isAfterBase = manifest.revision > baseRevision;
    const isWhole = this.#terms.isWhole === true || !isAfterBase || takenAtMs(manifest) <= atMs;
    const bounds = isWhole ? null : await this.#boundsIn(segment);
    const first = this.#count;
    const outline = await outlineOf(manifest, segment.records(), (record) => {
      if (record.type !== "change") {
        return;
      }
      const { namespace, change } = record;
      const ordinal = this.#count++;
      // Before the base, the name of a namespace may have belonged to another one.
      if (
        (namespace === 0 ? change.revision <= ceiling : isAfterBase) &&
        (!bounds || change.revision <= (bounds.get(namespace) ?? 0))
      ) {
        this.#take(record, ordinal)?.segments.set(number, first);
      }
    });
    const { namespaces } = outline.state;
    namespaces
      .filter(({ isNew }) => isNew && isAfterBase)
      .forEach(({ shard }) => this.created.add(shard));
    [this.whole, this.later] = isWhole ? [outline, []] : [this.whole, namespaces];
  }

  /**
   * Returns the highest revisions that were made up to the moment. All changes up to them count,
   * whatever their own times say, so a wrong clock selects another state, but never a torn one.
   */
  async #boundsIn(segment: OpenSegment): Promise<ReadonlyMap<number, number>> {
    const bounds = new Map([[0, this.#terms.baseRevision]]);
    await outlineOf(segment.manifest, segment.records(), (record) => {
      if (record.type === "change" && record.atMs <= this.#terms.atMs) {
        const { namespace, change } = record;
        bounds.set(namespace, Math.max(bounds.get(namespace) ?? 0, change.revision));
      }
    });
    return bounds;
  }

  #take({ namespace, change, atMs }: ChangeRecord, ordinal: number): ChangedKeys | null {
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
    const text = textOf(group.name);
    if (group.revision > (this.groups.get(text)?.revision ?? -1)) {
      // The copy does not keep the whole batch in memory.
      this.groups.set(text, { ...group, name: new Uint8Array(group.name) });
    }
  }

  /** Returns what is left at the moment of a time that was measured at `sinceMs`. */
  timeLeft({ ttlMs, remainingMs }: RestoredTime, sinceMs: number): RestoredTime {
    return {
      ttlMs,
      remainingMs: Math.max(0, remainingMs - Math.max(0, this.#terms.atMs - sinceMs)),
    };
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
        yield records.filter((record) => {
          if (record.type === "change") {
            const at = ordinal++;
            return record.namespace === namespace && isLast(record.change.key, at);
          }
          isWanted =
            record.type === "upload"
              ? isLast(record.key, ordinal)
              : isWanted && record.type === "chunk";
          return isWanted;
        });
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

  #keyRecord({ key, record, group }: FeedKey, atMs: number): KeyBackupRecord[] {
    if (record === null) {
      return [];
    }
    const { value, contentType, version, createRevision, modRevision, large } = record;
    const ttlMs = record.ttlMs === groupTtlMs ? null : record.ttlMs;
    // A write that has kept the time to live counts as a renewal, so no key expires early.
    const remainingMs = ttlMs && this.timeLeft({ ttlMs, remainingMs: ttlMs }, atMs).remainingMs;
    const rest = {
      version,
      createRevision,
      modRevision,
      ttlMs,
      remainingMs,
      group: group?.name ?? null,
    };
    return [
      withManifest<KeyBackupRecord>(large, { type: "key", key, value, contentType, ...rest }),
    ];
  }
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
