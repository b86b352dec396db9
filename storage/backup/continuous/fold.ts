import { Revision } from "../../../cluster/types.ts";
import { withJob } from "../../commands/job-state.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { takenAtMs } from "../archive/timeline.ts";
import type { Backup } from "../read.ts";
import { countRecord, noRecords } from "../records/counts.ts";
import { isNamespaceItem, type NamespaceHead } from "../records/namespace-records.ts";
import {
  type BackupRecord,
  blockBytes,
  type GroupRecord,
  RecordWriter,
} from "../records/records.ts";
import type { SegmentNamespace } from "../records/segment-records.ts";
import { ambiguousTime } from "../targets/backup-error.ts";
import {
  type ChangedKeys,
  earliestIn,
  type FoldOptions,
  LastChanges,
  answersSection,
} from "./last-changes.ts";
import { type SegmentRange, batchesOf } from "./read-segments.ts";

/** The input of `foldBackup`: a base backup, the segments after it, and the moment to restore. */
export interface FoldRequest extends Omit<FoldOptions, "baseRevision"> {
  readonly base: Backup;
  /** From the first segment that the base needs to the one that contains the moment. */
  readonly segments: SegmentRange;
  /** The highest revision that the cluster is known to have reached, even after the moment. */
  readonly revision: number;
  /** The namespaces that the caller uses. Without it, it uses all that existed at the moment. */
  readonly needed?: readonly string[] | undefined;
}

/** A namespace that exists at the moment, with keys from the base, from changes, or both. */
interface FoldedNamespace {
  readonly head: NamespaceHead;
  readonly shard: number;
  readonly changes: ChangedKeys | undefined;
  readonly isOfBase: boolean;
}

/**
 * Merges a base and segments into an ordinary backup of one moment, and yields it as blocks of
 * encoded records. For each key, the last change up to the moment wins, so the first segment may
 * overlap the base.
 */
export async function* foldBackup(request: FoldRequest): AsyncGenerator<Uint8Array> {
  const { base, segments } = request;
  const options = { ...request, baseRevision: base.manifest.revision };
  const { manifest } = await segments.open(segments.first);
  const baseMs = Math.max(takenAtMs(base.manifest), earliestIn(manifest));
  const fold = new Fold(request, await LastChanges.find(segments, options), baseMs);
  const writer = new RecordWriter();
  const counts = { ...noRecords };
  for await (const records of fold.records()) {
    for (const record of records) {
      writer.add(record);
      countRecord(counts, record);
    }
    if (writer.length >= blockBytes) {
      yield writer.take();
    }
  }
  writer.add({ type: "end", ...counts });
  yield writer.take();
}

class Fold {
  readonly #request: FoldRequest;
  readonly #changes: LastChanges;
  readonly #baseMs: number;
  /** `begin`, `access`, the roles and the users of the base. */
  readonly #head: BackupRecord[] = [];
  readonly #groups = new Map<string, GroupRecord>();
  readonly #namespaces = new Map<string, FoldedNamespace>();
  /** For each namespace of the base, the number of its keys that no change replaces. */
  readonly #unchanged = new Map<string, number>();

  constructor(request: FoldRequest, changes: LastChanges, baseMs: number) {
    this.#request = request;
    this.#changes = changes;
    this.#baseMs = baseMs;
  }

  /** All groups come first, because the changed keys of any shard may need them. */
  async *records(): AsyncGenerator<readonly BackupRecord[]> {
    await this.#scanBase();
    await this.#refuseDeleted();
    yield this.#headRecords();
    yield [...this.#groups.values()];
    let section: FoldedNamespace | "native" | undefined = "native";
    for await (const records of batchesOf(this.#request.base)) {
      let kept: BackupRecord[] = [];
      for (const record of records) {
        if (record.type === "namespace" || record.type === "end") {
          yield kept;
          yield* this.#changesOf(section);
          const next = record.type === "namespace" ? this.#namespaces.get(record.name) : undefined;
          section = next?.isOfBase === true ? next : undefined;
          kept = section ? [this.#headWithKeyCount(section)] : [];
        } else if (section !== undefined) {
          kept.push(...this.#unlessChanged(record, section));
        }
      }
      yield kept;
    }
    for (const namespace of [...this.#namespaces.values()].filter((it) => !it.isOfBase)) {
      yield [this.#headWithKeyCount(namespace)];
      yield* this.#changesOf(namespace);
    }
  }

  /** First pass over the base: collects its users, TTL groups and namespaces. */
  async #scanBase(): Promise<void> {
    const { groups, whole, later, created, keys } = this.#changes;
    const listed = this.#isAfterBase ? (whole?.state.namespaces ?? []) : [];
    const createdSinceBase = [...listed, ...later.filter(({ shard }) => keys.has(shard))].filter(
      ({ shard }) => created.has(shard),
    );
    let section: FoldedNamespace | undefined;
    for await (const records of batchesOf(this.#request.base)) {
      for (const record of records) {
        if (record.type === "group") {
          const name = new Uint8Array(record.name);
          const time = this.#changes.timeLeft(record, this.#baseMs);
          this.#groups.set(latin1Of(name), { type: "group", name, ...time });
        } else if (record.type === "namespace") {
          section = this.#addBaseNamespace(record);
        } else if (
          record.type === "namespace_key" &&
          section &&
          !isChanged(section.changes, record.key)
        ) {
          this.#unchanged.set(section.head.name, (this.#unchanged.get(section.head.name) ?? 0) + 1);
        } else if (["begin", "access", "role", "user"].includes(record.type)) {
          this.#head.push(record);
        }
      }
    }
    for (const each of createdSinceBase) {
      const changes = keys.get(each.shard);
      const head = namespaceHeadOf(each, changes?.revision ?? 1);
      this.#namespaces.set(each.name, { head, shard: each.shard, changes, isOfBase: false });
    }
    for (const [text, { name, revision, time }] of groups) {
      if (time === null) {
        this.#groups.delete(text);
      } else if (revision > 0 || !this.#groups.has(text)) {
        this.#groups.set(text, { type: "group", name, ...time });
      }
    }
  }

  /**
   * Throws if a namespace that the caller needs was deleted during the segment that contains the
   * moment. That segment has neither the last changes of the namespace nor the time of its
   * deletion.
   */
  async #refuseDeleted(): Promise<void> {
    const { atMs, cut, needed, segments } = this.#request;
    if (cut?.isInside !== true || atMs <= cut.sinceMs) {
      return;
    }
    const gone = [...this.#namespaces.values()]
      .filter(({ shard }) => !this.#changes.later.some((it) => it.shard === shard))
      .map(({ head }) => head.name)
      .find((name) => needed?.includes(name) ?? true);
    if (gone === undefined && (needed !== undefined || cut.hasDeletion !== true)) {
      return;
    }
    const id = (await segments.open(segments.last)).manifest.backup_id;
    const ends = [segments.last - 1, segments.last].map((it) => id.replace(/\d+$/, String(it)));
    const which = gone === undefined ? "a namespace" : `the namespace ${gone}`;
    const others = needed === undefined ? ". --prefix and --namespace can restore the rest" : "";
    throw ambiguousTime(
      `${which} was deleted near that moment, and may have had changes after ${new Date(cut.sinceMs).toISOString()} that the target lacks${others}`,
      ends,
    );
  }

  /** Whether a fully applied segment is newer than the base, so that its namespaces count. */
  get #isAfterBase(): boolean {
    return (this.#changes.whole?.manifest.revision ?? 0) > this.#request.base.manifest.revision;
  }

  /** Adds a namespace of the base, unless it has been deleted since. */
  #addBaseNamespace(ofBase: NamespaceHead): FoldedNamespace | undefined {
    const { whole, later, created, keys } = this.#changes;
    const known = (this.#isAfterBase ? whole?.state.namespaces : later) ?? [];
    const listed = known.find(({ name, shard }) => name === ofBase.name && !created.has(shard));
    if (listed === undefined && this.#isAfterBase) {
      return undefined;
    }
    const all = listed && keys.get(listed.shard);
    // Changes that are all older than the base are ignored: they would revert only some of its
    // keys.
    const changes = all && all.revision > ofBase.revision ? all : undefined;
    const settings = this.#isAfterBase && listed ? listed : ofBase;
    const head = namespaceHeadOf(settings, changes?.revision ?? ofBase.revision);
    const namespace = { head, shard: listed?.shard ?? 0, changes, isOfBase: true };
    this.#namespaces.set(ofBase.name, namespace);
    return namespace;
  }

  #headRecords(): readonly BackupRecord[] {
    const { atMs, revision, cut } = this.#request;
    const newer = this.#changes.whole;
    const epoch = this.#head.find((record) => record.type === "access")?.epoch ?? 0;
    const [, ...access] = newer && newer.state.accessEpoch > epoch ? newer.head : this.#head;
    // The same state gives the same id, so an interrupted restore can continue.
    const begins = this.#head.filter((record) => record.type === "begin");
    const moment = { takenAtMs: atMs, revision: Revision(revision) };
    const hasPart = cut?.isInside === true && atMs > cut.sinceMs;
    const id = new Date(newer && !hasPart ? takenAtMs(newer.manifest) : atMs).toISOString();
    return [
      ...begins.map((it) => ({ ...it, ...moment, backupId: `${it.backupId}@${id}` })),
      ...access,
    ];
  }

  #headWithKeyCount({ head, changes, isOfBase }: FoldedNamespace): NamespaceHead {
    const unchanged = isOfBase ? (this.#unchanged.get(head.name) ?? 0) : 0;
    return { ...head, keys: unchanged + (changes?.count ?? 0) };
  }

  async *#changesOf(section: FoldedNamespace | "native" | undefined) {
    if (section === "native" || section?.changes !== undefined) {
      yield* this.#changes.recordsOf(section === "native" ? 0 : section.shard);
    }
    if (section === "native") {
      for await (const answers of this.#changes.answers()) {
        yield answers.filter(({ outcome }) => outcome.length > 0);
      }
    }
  }

  /** Returns a record of the base, aged to the moment, or nothing if a change replaces it. */
  #unlessChanged(record: BackupRecord, section: FoldedNamespace | "native"): BackupRecord[] {
    const changes = section === "native" ? this.#changes.keys.get(0) : section.changes;
    if (record.type === "answer") {
      const isRecent = this.#changes.keepsAnswersOf(this.#request.segments.first, this.#baseMs);
      return isRecent && !isChanged(this.#changes.keys.get(answersSection), record.name)
        ? [record]
        : [];
    }
    if (!("key" in record)) {
      return isNamespaceItem(record) ? [record] : [];
    }
    if (isChanged(changes, record.key)) {
      return [];
    }
    if (record.type !== "key") {
      return [record];
    }
    const aged = withJob(this.#changes.jobAt(record, this.#baseMs), record);
    if (record.ttlMs === null) {
      return [aged];
    }
    const time = { ttlMs: record.ttlMs, remainingMs: record.remainingMs ?? record.ttlMs };
    return [{ ...aged, ...this.#changes.timeLeft(time, this.#baseMs) }];
  }
}

function isChanged(changes: ChangedKeys | undefined, key: Uint8Array): boolean {
  return (changes?.marks.get(key) ?? null) !== null;
}

/** Returns the first record of a namespace. */
export function namespaceHeadOf(
  { name, quotaBytes, historyMs, keys }: Omit<SegmentNamespace, "shard" | "isNew">,
  revision: number,
): NamespaceHead {
  return { type: "namespace", name, quotaBytes, historyMs, revision, keys };
}
