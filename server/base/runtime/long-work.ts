import { Semaphore } from "./semaphore.ts";
import { pause, soon, systemTimers as timers } from "./timers.ts";

/*
 * Keeps single iterations of the event loop short. Steps that block it for milliseconds run one at
 * a time, with a rest after each. So other requests never wait for several of them in a row. A step
 * waits only for other such steps, whatever else the node has to do.
 */

/** Size above which values take about a millisecond or more to read, parse or write. */
const longWorkBytes = 256 * 1024;

const slots = new Semaphore(1);
/** Time until which no further work begins. */
let restUntilMs = 0;

/**
 * Runs synchronous work that reads, parses or writes `bytes`. After work on many bytes, the next
 * long work waits for as long as this one took.
 */
export function runWork<T>(bytes: number, work: () => Promise<T> | T): Promise<T> | T {
  return bytes <= longWorkBytes ? work() : slots.run(() => runNext(work, 0));
}

/**
 * Resolves when work may begin on another thread, whose result will block the event loop. The next
 * long work waits for `restMs`, but not for that result, which may be slow.
 */
export function beginWork(restMs: number): Promise<void> {
  return slots.run(() => runNext(() => {}, restMs));
}

async function runNext<T>(work: () => Promise<T> | T, extraRestMs: number): Promise<T> {
  const restMs = restUntilMs - performance.now();
  if (restMs < 1) {
    await new Promise<void>((resolve) => soon(resolve));
  } else {
    await pause(timers, restMs);
  }
  const begunMs = performance.now();
  try {
    return work();
  } finally {
    const endedMs = performance.now();
    restUntilMs = Math.max(restUntilMs, endedMs) + (endedMs - begunMs) + extraRestMs;
  }
}
