import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { JobPage, ListedJob } from "./job-list.ts";

interface QueueCensusOptions {
  readonly prefixes: readonly string[];
  /** Returns whether this node is the one that counts. */
  readonly isInCharge: () => boolean;
  /** Reads a page of jobs linearizably, in the name of the node. */
  readonly list: (range: {
    readonly prefix: Uint8Array;
    readonly start: Uint8Array;
    readonly limit: number;
  }) => Promise<JobPage>;
  readonly clock: () => number;
  readonly log: Pick<Log, "warn">;
}

/** A number that is either exact or a lower bound. */
export interface CensusCount {
  readonly value: number;
  readonly accuracy: "exact" | "at_least";
}

/** The result of a count. */
export interface QueueFigures {
  readonly prefix: string;
  readonly jobs: Readonly<Record<ListedJob["state"], CensusCount>>;
  /** The time for which the oldest waiting job has been free to take. 0 without such a job. */
  readonly oldestMs: CensusCount;
}

/** Pause between two counts of a queue. */
const pauseMs = 5000;
/** A count that began longer ago says nothing about the present. */
const validMs = 30_000;
/** A count ends after this number of jobs, or with the first page after this time. */
const jobsMax = 10_000;
const countMs = 1000;
const pageJobs = 500;
/** Number of final bytes of a key that distinguish it from other jobs with the same revision. */
const idBytes = 32;

/** When a count first saw a job waiting. */
interface FirstSeen {
  readonly atMs: number;
  /** Whether the previous count was recent and complete, so that the job cannot be much older. */
  readonly isFirstChance: boolean;
}

interface Count {
  readonly beganMs: number;
  readonly isWhole: boolean;
  readonly figures: QueueFigures;
  readonly waiting: ReadonlyMap<string, FirstSeen>;
}

interface Queue {
  readonly prefix: string;
  dueMs: number;
  /** The last count that has succeeded. */
  count: Count | null;
  hasFailed: boolean;
}

/**
 * Counts the jobs of some queues for the metrics, one queue at a time.
 *
 * Keys have no time, so the age of a job is the time since a count has first seen it waiting. A job
 * gets a new revision whenever it becomes free, and is then seen anew.
 */
export class QueueCensus {
  readonly #options: QueueCensusOptions;
  readonly #queues: readonly Queue[];
  #isCounting = false;

  constructor(options: QueueCensusOptions) {
    this.#options = options;
    this.#queues = options.prefixes.map((prefix) => ({
      prefix,
      dueMs: -Infinity,
      count: null,
      hasFailed: false,
    }));
  }

  /** The queues whose last count has succeeded and is recent. None unless this node counts. */
  get figures(): readonly QueueFigures[] {
    return this.#queues.flatMap(({ count, hasFailed }) =>
      count !== null && !hasFailed && this.#isRecent(count) && this.#options.isInCharge()
        ? [count.figures]
        : [],
    );
  }

  /** Begins the count that has been due for the longest time. */
  tick(): void {
    if (this.#queues.length === 0 || this.#isCounting || !this.#options.isInCharge()) {
      return;
    }
    const queue = this.#queues.reduce((first, each) => (each.dueMs < first.dueMs ? each : first));
    if (queue.dueMs <= this.#options.clock()) {
      void this.#update(queue);
    }
  }

  async #update(queue: Queue): Promise<void> {
    const { clock, log } = this.#options;
    this.#isCounting = true;
    try {
      queue.count = await this.#count(queue);
      queue.hasFailed = false;
    } catch (error) {
      if (!queue.hasFailed) {
        log.warn({ queue: queue.prefix, error }, "counting a queue has failed; it has no metrics");
      }
      queue.hasFailed = true;
    }
    queue.dueMs = clock() + pauseMs;
    this.#isCounting = false;
  }

  async #count({ prefix: name, count: before }: Queue): Promise<Count> {
    const { clock, list } = this.#options;
    const prefix = Buffer.from(name);
    const beganMs = clock();
    const isFirstChance = before !== null && before.isWhole && this.#isRecent(before);
    const numbers = { waiting: 0, delayed: 0, taken: 0 };
    const waiting = new Map<string, FirstSeen>();
    let start: Uint8Array | null = prefix;
    let left = jobsMax;
    while (start !== null && left > 0 && clock() - beganMs < countMs) {
      const page: JobPage = await list({ prefix, start, limit: Math.min(left, pageJobs) });
      const now = { atMs: clock(), isFirstChance };
      for (const { key, revision, state } of page.jobs) {
        numbers[state] += 1;
        if (state === "waiting") {
          const id = `${revision} ${latin1Of(key.subarray(-idBytes))}`;
          waiting.set(id, before?.waiting.get(id) ?? now);
        }
      }
      left -= page.jobs.length;
      start = page.next;
    }
    const isWhole = start === null;
    const jobs = {
      waiting: figureOf(numbers.waiting, isWhole),
      delayed: figureOf(numbers.delayed, isWhole),
      taken: figureOf(numbers.taken, isWhole),
    };
    const oldestMs = oldestOf([...waiting.values()], clock(), isWhole);
    return { beganMs, isWhole, waiting, figures: { prefix: name, jobs, oldestMs } };
  }

  #isRecent({ beganMs }: Count): boolean {
    return this.#options.clock() - beganMs <= validMs;
  }
}

function oldestOf(firstSeen: readonly FirstSeen[], nowMs: number, isWhole: boolean): CensusCount {
  const firstMs = firstSeen.reduce((first, { atMs }) => Math.min(first, atMs), nowMs);
  return figureOf(nowMs - firstMs, isWhole && firstSeen.every((each) => each.isFirstChance));
}

function figureOf(value: number, isExact: boolean): CensusCount {
  return { value, accuracy: isExact ? "exact" : "at_least" };
}
