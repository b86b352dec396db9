import assert from "node:assert/strict";
import { pause, type Timers } from "../../../server/base/runtime/timers.ts";
import type { ArchiveStore } from "../../../server/control/backup/continuous/store.ts";
import type { Segments } from "../../../storage/backup/continuous/open-segment.ts";
import { foldBackup } from "../../../storage/backup/continuous/fold.ts";
import { continues, takenAtMs } from "../../../storage/backup/timeline.ts";
import { BackupError } from "../../../storage/backup/failure.ts";
import type { Manifest } from "../../../storage/backup/manifest.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import { type BackupRecord, RecordReader } from "../../../storage/backup/records.ts";
import { summaryOfStream } from "../../../storage/backup/write.ts";

/** A backup or a segment in memory. */
export interface Kept extends Backup {
  readonly records: readonly BackupRecord[];
}

/** What a call to the target meets: its delay, and whether it fails before or after its effect. */
export type Weather = () => { readonly delayMs: number; readonly fault?: "down" | "answer lost" };

/** Returns a backup or a segment with these records. */
export function keep(records: readonly BackupRecord[]): Kept {
  const [begin, end] = [records[0], records.at(-1)];
  assert.ok(begin?.type === "begin" && end?.type === "end");
  const segment = records.find((record) => record.type === "segment") ?? null;
  const files = { record_bytes: 0, encryption: null, files: [] };
  const manifest: Manifest = { ...summaryOfStream(begin, segment, end), ...files };
  return {
    manifest,
    records,
    async *batches() {
      // Small batches put every kind of record at a border.
      for (let at = 0; at < records.length; at += 7) {
        yield await Promise.resolve({
          bytes: new Uint8Array(),
          records: records.slice(at, at + 7),
          position: 0,
        });
      }
    },
  };
}

/** Decodes and checks a stream of records. */
export async function recordsIn(
  stream: AsyncIterable<Uint8Array>,
  between = async () => {},
): Promise<BackupRecord[]> {
  const [reader, records] = [new RecordReader(), new Array<BackupRecord>()];
  for await (const block of stream) {
    records.push(...reader.push(block));
    await between();
  }
  reader.end();
  return records;
}

/** The target of continuous backup, without files or threads, so that runs repeat. */
export class MemoryArchive {
  readonly chains = new Map<number, Kept[]>();
  readonly bases: Kept[] = [];

  /** The segments of the newest chain. */
  get newest(): readonly Kept[] {
    return this.chains.get(Math.max(...this.chains.keys())) ?? [];
  }

  storeFor(timers: Timers, weather: Weather): ArchiveStore {
    const call = async (effect = (): void => {}): Promise<void> => {
      const { delayMs, fault } = weather();
      await pause(timers, delayMs);
      if (fault === "down") {
        throw new BackupError("target", "the target is down");
      }
      effect();
      if (fault === "answer lost") {
        throw new BackupError("unknown", "the answer of the target is lost");
      }
    };
    return {
      newestChain: async () => {
        await call();
        const [chain, { length: number }] = [Math.max(0, ...this.chains.keys()), this.newest];
        const { manifest, records = [] } = this.newest.at(-1) ?? {};
        const state = records.find((record) => record.type === "segment");
        const times = manifest && { revision: manifest.revision, takenAtMs: takenAtMs(manifest) };
        return { chain, last: times && state ? { chain, number, ...times, state } : null };
      },
      newestBase: async () => {
        await call();
        const { revision = 0, lowest_revision: lowestRevision } = this.bases.at(-1)?.manifest ?? {};
        return lowestRevision === undefined
          ? null
          : { name: "", revision, lowestRevision, keys: 0 };
      },
      has: () => call().then(() => true),
      append: async ({ chain, number }, stream) => {
        const segment = keep(await recordsIn(stream, () => pause(timers, weather().delayMs)));
        await call(() => {
          const segments = this.chains.get(chain) ?? [];
          if (segments.length >= number) {
            throw new BackupError("exists", "the segment exists");
          }
          assert.equal(number, segments.length + 1);
          this.chains.set(chain, [...segments, segment]);
        });
      },
    };
  }

  /** Returns the backups that a chain continues, oldest first. */
  basesOf(chain: readonly Kept[]): Kept[] {
    const [start, end] = [chain[0]?.manifest, chain.at(-1)?.manifest];
    return this.bases.filter(({ manifest }) => start && end && continues(manifest, start, end));
  }

  /** Returns the records of a moment. By default, that is the end of the chain. */
  fold(chain: readonly Kept[], base: Kept, atMs?: number): Promise<BackupRecord[]> {
    const end = (chain.at(-1) as Kept).manifest;
    const isEarly = ({ manifest }: Kept) =>
      (manifest.lowest_revision ?? 0) <= (base.manifest.lowest_revision ?? 0);
    const segments: Segments = {
      first: chain.findLastIndex(isEarly),
      last: chain.length - 1,
      open: (at) => Promise.resolve(chain[at] as Kept),
    };
    const moment = { atMs: atMs ?? takenAtMs(end), isWhole: atMs === undefined };
    return recordsIn(foldBackup({ base, segments, ...moment, revision: end.revision }));
  }
}

/** Returns what two backups of the same state have in common, in order. */
export function essenceOf(records: readonly BackupRecord[]): string[] {
  const skipped = new Set(["begin", "answer", "lease", "upload", "chunk", "end"]);
  const plain = (_name: string, value: unknown): unknown => {
    const { data } = (value ?? {}) as { data?: number[] };
    const bytes = value instanceof Uint8Array ? value : data;
    return bytes
      ? Buffer.from(bytes).toString("latin1")
      : typeof value === "bigint"
        ? `${value}`
        : value;
  };
  let section = "";
  return records
    .filter(({ type }) => !skipped.has(type))
    .map((record) => {
      section = record.type === "namespace" ? record.name : section;
      const fields = Object.entries(record).filter(([name]) => name !== "remainingMs");
      return `${section} ${JSON.stringify(
        fields.sort(([a], [b]) => (a < b ? -1 : 1)),
        plain,
      )}`;
    })
    .sort();
}
