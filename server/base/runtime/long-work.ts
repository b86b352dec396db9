import { Semaphore } from "./semaphore.ts";
import { pause, soon, systemTimers as timers } from "./timers.ts";

/** Size above which values take about a millisecond or more to read, parse or write. */
const longWorkBytes = 256 * 1024;

const slots = new Semaphore(1);
/** Time until which no further work begins. */
let restUntilMs = 0;

/**
 * Runs synchronous work that reads, parses or writes `bytes`. Work on many bytes blocks the event
 * loop for milliseconds, so only one such call runs at a time. The next call then waits for as long
 * as the last one took. So other requests never wait for several calls in a row.
 */
export function runWork<T>(bytes: number, work: () => Promise<T> | T): Promise<T> | T {
  return bytes <= longWorkBytes ? work() : slots.run(() => runNext(work));
}

async function runNext<T>(work: () => Promise<T> | T): Promise<T> {
  const restMs = restUntilMs - performance.now();
  await (restMs < 1 ? new Promise<void>((resolve) => soon(resolve)) : pause(timers, restMs));
  const begunMs = performance.now();
  try {
    return work();
  } finally {
    const endedMs = performance.now();
    restUntilMs = endedMs + (endedMs - begunMs);
  }
}
