import assert from "node:assert/strict";
import { foldBackup } from "../../../storage/backup/continuous/fold.ts";
import { countRecord, noRecords } from "../../../storage/backup/records/counts.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import type { Lineage } from "../../../storage/backup/files/lineage.ts";
import type { BeginRecord } from "../../../storage/backup/records/begin-record.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import { keep, recordsIn } from "../node/memory-archive.ts";
import { MemoryTarget } from "../node/memory-target.ts";
import { encodeRecords } from "../../backup/streams.ts";

/** The ways in which a stored segment can be harmed. */
export const damages = ["lost", "without data", "changed"] as const;

/**
 * Plays the source of a standby: it stores given segments in a target as release 0.3.0 does, and
 * knows the state after each. States have numbers, and the moment of each is that many seconds.
 */
export class Origin {
  readonly target: MemoryTarget;
  readonly states: (readonly BackupRecord[])[];
  key: BackupKey | null = null;
  /** Gives the next segments a lineage, which those of release 0.3.0 lack. */
  lineage: Lineage | null = null;
  /** The states whose segments a follower cannot use, or could not with a later key. */
  readonly breaks = new Set<number>();
  /** The folders of the intact segments, by their states. */
  readonly #folders = new Map<number, string>();
  #place = { chain: 1, number: 0 };
  #base = -1;
  #next: readonly BackupRecord[] | null = null;

  constructor(start: readonly BackupRecord[], target = new MemoryTarget()) {
    this.target = target;
    this.states = [stamped(start, "state", 0)];
  }

  get last(): number {
    return this.states.length - 1;
  }

  /** The newest state that the target can restore. */
  get restorable(): number {
    let state = this.#base;
    while (this.#folders.has(state + 1)) {
      state += 1;
    }
    return state;
  }

  /** Returns the number of the state that has this moment. */
  static stateAt(moment: string): number {
    return Date.parse(moment) / 1000;
  }

  /** Makes the changes of a segment. The target gets them with `store`. */
  async change(segment: readonly BackupRecord[]): Promise<void> {
    const base = keep(this.states[this.last] ?? []);
    const kept = keep((this.#next = stamped(segment, "segment", this.last + 1)));
    const segments = { first: 1, last: 1, open: () => Promise.resolve(kept) };
    const moment = { atMs: 1000 * (this.last + 1), steadyMs: 0, cut: null };
    const stream = foldBackup({ base, segments, ...moment, revision: kept.manifest.revision });
    this.states.push(stamped(await recordsIn(stream), "state", this.last + 1));
  }

  /** Stores the segment of the last change. */
  async store(): Promise<void> {
    const [{ chain, number }, state] = [this.#place, this.last];
    const records = this.#next ?? assert.fail("nothing has changed");
    const name = `changes-${(records[0] as BeginRecord).clusterId.slice(0, 12)}-${chain}`;
    const folder = String(number + 1).padStart(9, "0");
    const stream = encodeRecords(stamped(records, `${name}/${number + 1}`, state));
    const { key, lineage } = this;
    const options = { key, ...(lineage && { lineage: () => lineage }) };
    await writeBackup(this.target.below(name).below(folder), stream, options);
    this.#folders.set(state, `${name}/${folder}`);
    this.#place = { chain, number: number + 1 };
  }

  /** Stores a backup of the last state. */
  async backUp(name = `base-${this.last}`): Promise<void> {
    const state = this.last;
    const stream = encodeRecords(stamped(this.states[state] ?? [], name, state));
    await writeBackup(this.target.below(name), stream, { key: this.key });
    this.#base = state;
  }

  /** Ends the chain without the segment of the last change. The next one may have another key. */
  gap(key = this.key): void {
    this.#place = { chain: this.#place.chain + 1, number: 0 };
    (key === this.key ? [this.last] : this.states.keys()).forEach((it) => this.breaks.add(it));
    this.key = key;
  }

  /** Harms the segment of a state, if it is stored and intact. */
  damage(state: number, how: (typeof damages)[number]): void {
    const folder = this.#folders.get(state);
    const file = this.target.paths().find((path) => path.startsWith(`${folder}/data-`));
    if (folder !== undefined && file !== undefined) {
      this.#folders.delete(state);
      this.breaks.add(state);
      return how === "changed"
        ? this.target.damage(file)
        : this.target.lose(how === "lost" ? folder : file);
    }
  }
}

/** Gives records another id, the moment of a state, and their true counts. */
function stamped(
  records: readonly BackupRecord[],
  backupId: string,
  state: number,
): BackupRecord[] {
  const begin = { ...(records[0] as BeginRecord), backupId, takenAtMs: 1000 * state, shards: [] };
  const [inner, counts] = [records.slice(1).filter(({ type }) => type !== "end"), { ...noRecords }];
  inner.forEach((record) => countRecord(counts, record));
  return [begin, ...inner, { type: "end", ...counts }];
}
