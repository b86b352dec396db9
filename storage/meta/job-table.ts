import { type ClusterJob, isActive, isRingJob, jobLimits } from "../../cluster/sharding/jobs.ts";
import { ByteReader } from "../codec/wire-codec.ts";
import { list, uint } from "../codec/fields.ts";
import { jobField } from "../commands/job-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

/**
 * The jobs of the meta shard. Each job has a row, and one row lists the ids. The table keeps all
 * active jobs and the newest jobs that have ended.
 */
export class JobTable {
  readonly #state: StateStore;
  #jobs: readonly ClusterJob[] = [];

  constructor(state: StateStore) {
    this.#state = state;
    this.reload();
  }

  /** All jobs, oldest first. Every change creates a new list. */
  get jobs(): readonly ClusterJob[] {
    return this.#jobs;
  }

  /** Reads all jobs again. Call it when a snapshot has replaced the state. */
  reload(): void {
    const ids = this.#read(stateTable.jobIds, soleRow, idList.read) ?? [];
    this.#jobs = ids.flatMap((id) => this.#read(stateTable.jobs, keyOf(id), jobField.read) ?? []);
  }

  /**
   * Returns why a job may not be stored, or null. `job` must either have the same step as the
   * stored job with its id, or be a new job with the next free id. `stale` means that the sender
   * has not seen the current state.
   */
  objectionTo(job: ClusterJob): string | "stale" | null {
    const known = this.#jobs.find(({ id }) => id === job.id);
    if (known === undefined) {
      const isNext = job.id === (this.#jobs.at(-1)?.id ?? 0) + 1;
      const activeCount = this.#jobs.filter(isActive).length;
      if (!isNext || job.step !== 0) {
        return "stale";
      }
      return activeCount < jobLimits.active
        ? null
        : `${activeCount} jobs are running: wait until one has ended, or cancel one`;
    }
    return known.step === job.step && isActive(known) ? null : "stale";
  }

  /** Stores a job and increments its step. Deletes the oldest ended job if there are too many. */
  put(job: ClusterJob): void {
    const next = { ...job, step: job.step + 1 };
    const others = this.#jobs.filter(({ id }) => id !== job.id);
    const jobs = [...others, next].sort((a, b) => a.id - b.id);
    const ended = jobs.filter((other) => !isActive(other));
    // A long job may be the oldest when it ends, and its client must still see the result. Earlier
    // releases drop it, so only jobs that they do not know can stay.
    const stays = isRingJob(job) || job.resize !== undefined;
    const droppable = stays ? ended.filter((other) => other !== next) : ended;
    const dropped = droppable.slice(0, Math.max(0, ended.length - jobLimits.ended));
    for (const { id } of dropped) {
      this.#state.delete(this.#state.find(stateTable.jobs, keyOf(id)));
    }
    this.#jobs = jobs.filter((other) => !dropped.includes(other));
    this.#state.put(this.#state.find(stateTable.jobs, keyOf(job.id)), jobField.write, next);
    const ids = this.#jobs.map(({ id }) => id);
    this.#state.put(this.#state.find(stateTable.jobIds, soleRow), idList.write, ids);
  }

  #read<T>(table: number, key: Uint8Array, read: (reader: ByteReader) => T): T | null {
    const body = this.#state.get(table, key);
    return body === null ? null : read(new ByteReader(body));
  }
}

function keyOf(id: number): Uint8Array {
  const key = Buffer.alloc(6);
  key.writeUIntBE(id, 0, 6);
  return key;
}

const idList = list(uint);
