/**
 * A standby reaches a new state of its source in one of two ways: by the last versions of the keys
 * in the next segments, or by the difference between its own keys and a backup. Both are read and
 * checked completely before the standby changes.
 */
import { namespaceHeadOf } from "../../../storage/backup/continuous/fold.ts";
import { KeyMarks } from "../../../storage/backup/continuous/key-marks.ts";
import { LastChanges } from "../../../storage/backup/continuous/last-changes.ts";
import type {
  SegmentRange,
  SegmentOutline,
} from "../../../storage/backup/continuous/read-segments.ts";
import { noRecords } from "../../../storage/backup/records/counts.ts";
import { digestOfRecord } from "../../../storage/backup/records/digests.ts";
import { storedBytesOf } from "../../../storage/backup/files/manifest.ts";
import { isNamespaceItem } from "../../../storage/backup/records/namespace-records.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { DropRecord } from "../../../storage/backup/records/segment-records.ts";
import { takenAtMs } from "../../../storage/backup/archive/timeline.ts";
import { DiskEstimate } from "../restore/disk-estimate.ts";
import { recordsOf } from "../restore/sender.ts";
import { isOutline, RestoreNeeds } from "../restore/whole.ts";

/** Records, some at a time. Those of a namespace follow its first record. */
export type RecordBatches = AsyncIterable<readonly BackupRecord[]>;

/** The change that takes a standby to another state. All its files have been read and checked. */
export interface StandbyChange {
  /** The outline of that state. */
  readonly outline: readonly BackupRecord[];
  /** The namespaces that the standby keeps. */
  readonly kept: readonly string[];
  /** What `records` ask of the cluster. */
  readonly needs: RestoreNeeds;
  readonly diskBytes: number;
  /** Yields what must be deleted, which includes all keys that are replaced. */
  drops(part: "keys" | "groups" | "namespaces"): RecordBatches;
  records(part: "keys" | "namespaces"): RecordBatches;
}

/** Lists the keys of the data shards or of a namespace, or the TTL groups, with their digests. */
export type ListContents = (what: {
  readonly groups?: boolean;
  readonly namespace?: string;
}) => AsyncGenerator<readonly { readonly name: Uint8Array; readonly digest: number }[]>;

/** Returns the outline of the state at the end of a segment. */
export function outlineAfter({ head, state }: SegmentOutline): BackupRecord[] {
  const namespaces = state.namespaces.map((each) => namespaceHeadOf(each, each.revision));
  return [...head, ...namespaces, { type: "end", ...noRecords }];
}

/** Reads segments, and returns their change: the last version of each key that they have. */
export async function changeOfSegments(segments: SegmentRange): Promise<StandbyChange> {
  const { manifest } = await segments.open(segments.last);
  const foldOptions = { atMs: takenAtMs(manifest), baseRevision: -1, isWhole: true } as const;
  const storedBytes = new Map<number, number>();
  const open = async (number: number): Promise<Backup> => {
    const segment = await segments.open(number);
    storedBytes.set(number, storedBytesOf(segment.manifest));
    return segment;
  };
  const changes = await LastChanges.find({ ...segments, open }, foldOptions);
  const whole = changes.whole as SegmentOutline;
  const { namespaces } = whole.state;
  const kept = namespaces.filter(({ shard }) => !changes.created.has(shard));
  async function* dropsIn(shard: number): RecordBatches {
    for await (const records of changes.lastOf(shard)) {
      yield records.flatMap((it) => (it.type === "change" ? dropOf(it.change.key) : []));
    }
  }
  async function* drops(part: Parameters<StandbyChange["drops"]>[0]): RecordBatches {
    if (part === "keys") {
      yield* dropsIn(0);
    } else if (part === "groups") {
      yield [...changes.groups.values()].flatMap((it) => (it.time ? [] : dropOf(it.name, true)));
    }
    if (part === "namespaces") {
      for (const each of kept.filter((it) => changes.keys.has(it.shard))) {
        yield [namespaceHeadOf(each, each.revision)];
        yield* dropsIn(each.shard);
      }
    }
  }
  async function* records(part: Parameters<StandbyChange["records"]>[0]): RecordBatches {
    if (part === "keys") {
      yield changes.groupRecords();
      yield* changes.recordsOf(0);
      yield* changes.answers();
    }
    if (part === "namespaces") {
      for (const each of namespaces) {
        yield [namespaceHeadOf(each, each.revision)];
        yield* changes.recordsOf(each.shard);
      }
    }
  }
  const needs = new RestoreNeeds();
  const disk = new DiskEstimate();
  for (const part of ["keys", "namespaces"] as const) {
    for await (const batch of records(part)) {
      for (const record of batch) {
        needs.add(record);
        disk.add(record);
      }
    }
  }
  const names = kept.map(({ name }) => name);
  return {
    outline: outlineAfter(whole),
    kept: names,
    needs,
    diskBytes: disk.bytes([...storedBytes.values()].reduce((sum, bytes) => sum + bytes, 0)),
    drops,
    records,
  };
}

/** Marks a name that the standby has as the backup has it. Other marks are digests. */
const same = -1;

/** A standby's keys in the data shards or in one namespace, or its TTL groups. */
class ExistingKeys {
  count = 0;
  sameCount = 0;
  readonly #marks = new KeyMarks();
  readonly #list: () => ReturnType<ListContents>;

  private constructor(list: () => ReturnType<ListContents>) {
    this.#list = list;
  }

  static async read(list: ListContents, what: Parameters<ListContents>[0]): Promise<ExistingKeys> {
    const existing = new ExistingKeys(() => list(what));
    for await (const items of list(what)) {
      items.forEach(({ name, digest }) => existing.#marks.raise(name, 0, digest));
      existing.count += items.length;
    }
    return existing;
  }

  /** Compares a name of the backup with the standby. Without a digest, it counts as replaced. */
  compare(name: Uint8Array, digest: () => number | null): "added" | "replaced" | "untouched" {
    const mark = this.count === 0 ? null : this.#marks.get(name);
    if (mark === null || mark !== digest()) {
      return mark === null ? "added" : "replaced";
    }
    this.#marks.raise(name, 0, same);
    this.sameCount += 1;
    return "untouched";
  }

  stays(name: Uint8Array): boolean {
    return this.sameCount > 0 && this.#marks.get(name) === same;
  }

  async *drops(isGroup = false): RecordBatches {
    if (this.count > this.sameCount) {
      for await (const items of this.#list()) {
        yield items.flatMap(({ name }) => (this.stays(name) ? [] : dropOf(name, isGroup)));
      }
    }
  }
}

/** The change from whatever a standby has, even a part of a state, to the state of a backup. */
export class StandbyDifference implements StandbyChange {
  readonly outline: BackupRecord[] = [];
  readonly needs = new RestoreNeeds();
  readonly counts = { added: 0, replaced: 0, deleted: 0, untouched: 0 };
  readonly #backup: Backup;
  readonly #disk = new DiskEstimate();
  readonly #keys: ExistingKeys;
  readonly #groups: ExistingKeys;
  readonly #namespaces = new Map<string, ExistingKeys>();

  private constructor(backup: Backup, keys: ExistingKeys, groups: ExistingKeys) {
    [this.#backup, this.#keys, this.#groups] = [backup, keys, groups];
  }

  /** Checks every byte of a backup, and compares it with a standby that has these namespaces. */
  static async find(
    backup: Backup,
    list: ListContents,
    namespaces: readonly string[],
  ): Promise<StandbyDifference> {
    const [keys, groups] = [
      await ExistingKeys.read(list, {}),
      await ExistingKeys.read(list, { groups: true }),
    ];
    const found = new StandbyDifference(backup, keys, groups);
    for (const namespace of namespaces) {
      found.#namespaces.set(namespace, await ExistingKeys.read(list, { namespace }));
    }
    await found.#compare();
    return found;
  }

  get kept(): string[] {
    return this.outline.flatMap((it) => (it.type === "namespace" ? it.name : []));
  }

  get diskBytes(): number {
    return this.#disk.bytes(storedBytesOf(this.#backup.manifest));
  }

  async #compare(): Promise<void> {
    const { counts } = this;
    let existing: ExistingKeys | undefined = this.#keys;
    for await (const records of recordsOf(this.#backup, "Compared")) {
      for (const record of records) {
        this.needs.add(record);
        if (record.type === "key" || record.type === "namespace_key") {
          // The standby does not tell how much of a time to live or of a delay is left.
          const isTimed =
            record.type === "key" && (record.ttlMs !== null || Boolean(record.job?.delayMs));
          const outcome =
            existing?.compare(record.key, () => (isTimed ? null : digestOfRecord(record))) ??
            "added";
          counts[outcome] += 1;
          if (outcome !== "untouched") {
            this.#disk.add(record);
          }
        } else if (record.type === "group") {
          this.#groups.compare(record.name, () => 0);
        } else if (isOutline(record)) {
          this.outline.push(record);
          existing = record.type === "namespace" ? this.#namespaces.get(record.name) : existing;
        }
      }
    }
    const had = [this.#keys, ...this.#namespaces.values()].reduce((sum, it) => sum + it.count, 0);
    counts.deleted = had - counts.replaced - counts.untouched;
  }

  async *drops(part: Parameters<StandbyChange["drops"]>[0]): RecordBatches {
    if (part !== "namespaces") {
      return yield* part === "keys" ? this.#keys.drops() : this.#groups.drops(true);
    }
    for (const head of this.outline) {
      const existing = head.type === "namespace" && this.#namespaces.get(head.name);
      if (existing && existing.count > existing.sameCount) {
        yield [head];
        yield* existing.drops();
      }
    }
  }

  async *records(part: Parameters<StandbyChange["records"]>[0]): RecordBatches {
    if (part === "namespaces" && this.kept.length === 0) {
      return;
    }
    let existing: ExistingKeys | undefined = this.#keys;
    for await (const records of recordsOf(this.#backup, "Restored")) {
      yield records.filter((record) => {
        existing = record.type === "namespace" ? this.#namespaces.get(record.name) : existing;
        const isOfNamespace = record.type === "namespace" || isNamespaceItem(record);
        const isWanted = part === "keys" ? !isOfNamespace && !isOutline(record) : isOfNamespace;
        return isWanted && !("key" in record && existing?.stays(record.key));
      });
    }
  }
}

function dropOf(name: Uint8Array, isGroup = false): DropRecord {
  return { type: "drop", isGroup, name };
}
