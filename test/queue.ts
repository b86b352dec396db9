/** The cost of a piece of work. */
export interface Cost {
  readonly seconds: number;
  /** The processors that it keeps busy on average. */
  readonly processors: number;
}

/** Work in the queue. */
export interface Job extends Cost {
  run(): Promise<void>;
}

/**
 * Runs jobs while the sum of their processors fits the machine. The longest job that fits starts
 * first, so that short ones fill the gaps and no run ends with a long one. A job that needs the
 * whole machine, or more, runs alone. Such jobs come last, because no gap opens beside them.
 */
export async function runQueue(jobs: readonly Job[], machineProcessors: number): Promise<void> {
  const isAlone = (job: Job): boolean => job.processors >= machineProcessors;
  const ordered = jobs.toSorted((a, b) => b.seconds - a.seconds);
  const waiting = new Set(ordered.filter((job) => !isAlone(job)));
  const running = new Map<Job, Promise<unknown>>();
  while (waiting.size + running.size > 0) {
    for (const job of waiting) {
      const used = [...running.keys()].reduce((sum, { processors }) => sum + processors, 0);
      if (used + job.processors <= machineProcessors) {
        waiting.delete(job);
        running.set(
          job,
          job.run().finally(() => running.delete(job)),
        );
      }
    }
    await Promise.race(running.values());
  }
  for (const job of ordered.filter(isAlone)) {
    await job.run();
  }
}
