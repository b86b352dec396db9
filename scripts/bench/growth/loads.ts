import { randomInt } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { messageOf } from "../../../cluster/errors.ts";
import { randomText } from "../load.ts";
import { quantile } from "../table.ts";
import type { Driver, Pair, Times } from "./drivers.ts";

/** The keys with the numbers from 0 to `count` - 1. Their prefix has five bytes. */
export interface KeySet {
  readonly prefix: "item/" | "warm/" | "jobs/";
  readonly count: number;
  readonly valueBytes: number;
  readonly times?: Times | undefined;
}

/** Latencies of one kind of request. A failed request counts as infinitely slow. */
export interface Latencies {
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly maxMs: number;
}

/** The result of a mix of reads and puts. */
export interface MixResult {
  readonly requests: number;
  readonly reads: Latencies;
  readonly puts: Latencies;
  readonly failures: number;
  readonly firstFailure: string | null;
}

/** Size of every key. */
export const keyBytes = 21;

const batchesAtOnce = 8;
const batchKeysMax = 125;
/** etcd accepts requests of up to 1.5 MiB. */
const batchBytesMax = 2 ** 20;
const attemptsMax = 100;
const requestsPerPut = 5;
/** Time after its planned moment at which a request without an answer has failed. */
const timeoutMs = 10_000;

/** Much larger than a block of LevelDB, so that the values in one block share nothing. */
const letters = randomText(16 * 2 ** 20);

/** Multiplying by an odd number permutes all 32-bit numbers, so keys are distinct and scattered. */
function keyOf({ prefix }: KeySet, number: number): string {
  const scattered = Math.imul(number, 0x9e37_79b1) >>> 0;
  return `${prefix}${scattered.toString(16).padStart(8, "0")}/details`;
}

function newValue({ valueBytes }: KeySet): string {
  const start = randomInt(letters.length - valueBytes);
  return letters.slice(start, start + valueBytes);
}

/** Writes every key, as fast as the store allows. Resolves to the number of repeated batches. */
export async function loadKeys(driver: Driver, keys: KeySet): Promise<number> {
  const step = Math.max(1, Math.min(batchKeysMax, Math.floor(batchBytesMax / keys.valueBytes)));
  let next = 0;
  let repeated = 0;
  const write = async (pairs: readonly Pair[]): Promise<unknown> => {
    for (let attempt = 1; ; attempt++) {
      try {
        return await driver.putMany(pairs, keys.times);
      } catch (error) {
        if (attempt === attemptsMax) {
          throw new Error(`the store did not take its keys: ${messageOf(error)}`, { cause: error });
        }
        repeated += 1;
        await delay(Math.min(1000, 50 * attempt));
      }
    }
  };
  const work = async (): Promise<void> => {
    while (next < keys.count) {
      const first = next;
      const length = Math.min(step, keys.count - first);
      next += length;
      await write(Array.from({ length }, (_, at) => [keyOf(keys, first + at), newValue(keys)]));
    }
  };
  await Promise.all(Array.from({ length: batchesAtOnce }, work));
  return repeated;
}

/**
 * Sends four reads to one put of random keys, `rate` times a second, whether or not earlier
 * requests have ended. A latency counts from the planned moment, so a stall hides no request.
 */
export async function runMix(
  driver: Driver,
  keys: KeySet,
  { rate, seconds }: { readonly rate: number; readonly seconds: number },
): Promise<MixResult> {
  const requests = rate * seconds;
  const timesMs = new Float64Array(requests).fill(Infinity);
  const isPut = (at: number): boolean => at % requestsPerPut === 0;
  let firstFailure: string | null = null;
  await atRate(rate, seconds, async (at, plannedMs) => {
    const key = keyOf(keys, randomInt(keys.count));
    try {
      if (isPut(at)) {
        await driver.put(key, newValue(keys), keys.times);
      } else if ((await driver.get(key)) !== keys.valueBytes) {
        throw new Error(`${key} lacks its value`);
      }
      const tookMs = performance.now() - plannedMs;
      timesMs[at] = tookMs > timeoutMs ? Infinity : tookMs;
    } catch (error) {
      firstFailure ??= messageOf(error);
    }
  });
  const failures = timesMs.filter((each) => each === Infinity).length;
  return {
    requests,
    reads: latenciesOf(timesMs.filter((_, at) => !isPut(at))),
    puts: latenciesOf(timesMs.filter((_, at) => isPut(at))),
    failures,
    firstFailure: failures === 0 ? null : (firstFailure ?? `no answer within ${timeoutMs} ms`),
  };
}

/** Begins a request `rate` times a second. Resolves to the number of those that have not ended. */
export async function atRate(
  rate: number,
  seconds: number,
  send: (at: number, plannedMs: number) => Promise<void>,
): Promise<number> {
  const requests = rate * seconds;
  const startMs = performance.now();
  const plannedMs = (at: number): number => startMs + (1000 * at) / rate;
  let ended = 0;
  for (let at = 0; at < requests; at++) {
    while (performance.now() < plannedMs(at)) {
      await delay(Math.max(1, plannedMs(at) - performance.now()));
    }
    void send(at, plannedMs(at)).then(() => (ended += 1));
  }
  while (ended < requests && performance.now() < plannedMs(requests) + timeoutMs) {
    await delay(10);
  }
  return requests - ended;
}

function latenciesOf(timesMs: Float64Array): Latencies {
  const sorted = [...timesMs.sort()];
  return { p50Ms: quantile(sorted, 0.5), p99Ms: quantile(sorted, 0.99), maxMs: sorted.at(-1) ?? 0 };
}
