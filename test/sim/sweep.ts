import { fork } from "node:child_process";
import { availableParallelism } from "node:os";
import type { SeedResult, WorldName } from "./worlds.ts";

export interface SweepOptions<Result> {
  readonly first: number;
  readonly last: number;
  readonly workers?: number | undefined;
  readonly isOdd?: boolean;
  /** Whether to start no more seeds after the first failure. */
  readonly stopsAtFailure?: boolean;
  readonly onResult?: (result: Result) => void;
}

/** A process keeps some megabytes of each seed, so a new one takes its place after this many. */
const seedsPerWorker = 125;

/** Runs all seeds of a range in several processes. The results are in no particular order. */
export async function sweep<Result extends SeedResult>(
  world: WorldName,
  options: SweepOptions<Result>,
): Promise<readonly Result[]> {
  const { first, last, isOdd = false } = options;
  const workers = Math.min(options.workers ?? availableParallelism(), last - first + 1);
  const results: Result[] = [];
  let next = first;
  const isOver = (): boolean =>
    next > last ||
    (options.stopsAtFailure === true && results.some(({ failure }) => failure !== null));
  const onResult = (result: Result): void => {
    results.push(result);
    options.onResult?.(result);
  };
  const args = [world, ...(isOdd ? ["odd"] : [])];
  const runWorkers = async (): Promise<void> => {
    while (!isOver()) {
      let left = seedsPerWorker;
      await runWorker(args, () => (isOver() || left-- === 0 ? null : next++), onResult);
    }
  };
  await Promise.all(Array.from({ length: workers }, runWorkers));
  return results;
}

/** Starts one process and gives it seeds until none are left. */
function runWorker<Result>(
  args: readonly string[],
  take: () => number | null,
  onResult: (result: Result) => void,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const worker = fork(new URL("./worker.ts", import.meta.url), args);
    let running: number | null = null;
    const give = (): void => {
      running = take();
      if (running === null) {
        worker.disconnect();
      } else {
        worker.send(running);
      }
    };
    worker.on("message", (message) => {
      onResult(message as Result);
      give();
    });
    worker.on("error", reject);
    worker.on("exit", (code) => {
      if (running === null) {
        resolve();
      } else {
        reject(new Error(`the process of seed ${running} ended with ${code}`));
      }
    });
    give();
  });
}
