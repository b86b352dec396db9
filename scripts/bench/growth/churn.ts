import { randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { messageOf } from "../../../cluster/errors.ts";
import { randomText } from "../load.ts";
import { median } from "../table.ts";
import type { Send } from "./drivers.ts";
import { atRate } from "./loads.ts";

/** The medians of one stretch of the churn. Memory and disk are those of the largest node. */
export interface Level {
  readonly ownMiB: number;
  readonly diskBytes: number;
  /** The time for the first page of keys with random names, and of keys with ascending names. */
  readonly randomPageMs: number;
  readonly ascendingPageMs: number;
}

/** The level in the first and in the last third of the time after the first removals. */
export interface ChurnResult {
  readonly first: Level;
  readonly last: Level;
  readonly failures: number;
  readonly firstFailure: string | null;
}

/** The time after which as many keys are removed as written. */
export const churnSecondsMin = 45;
/** New keys per second. */
export const churnRate = 2000;

const value = randomText(200);

/** Writes new keys with `ttl=30s`, reads every tenth one, and samples the level each second. */
export async function runChurn(
  send: Send,
  seconds: number,
  look: () => Promise<Pick<Level, "ownMiB" | "diskBytes">>,
): Promise<ChurnResult> {
  const errors = { failures: 0, firstFailure: null as string | null };
  const failed = (error: unknown): void => {
    errors.failures += 1;
    errors.firstFailure ??= messageOf(error);
  };
  const write = async (at: number): Promise<void> => {
    const key = at % 2 === 0 ? `random/${randomUUID()}` : `ascending/${1e12 + at}`;
    await send("PUT", `/v1/kv/${key}?ttl=30s`, value);
    if (at % 10 === 0) {
      await send("GET", `/v1/kv/${key}`);
    }
  };
  const pageMs = async (prefix: string): Promise<number> => {
    const startMs = performance.now();
    await send("GET", `/v1/kv?prefix=${prefix}&limit=20`).catch(failed);
    return performance.now() - startMs;
  };
  const endMs = performance.now() + 1000 * seconds;
  const writing = atRate(churnRate, seconds, (at) => write(at).catch(failed));
  const samples: Level[] = [];
  await delay(1000 * churnSecondsMin);
  do {
    const randomPageMs = await pageMs("random/");
    const ascendingPageMs = await pageMs("ascending/");
    samples.push({ ...(await look()), randomPageMs, ascendingPageMs });
    await delay(1000);
  } while (performance.now() < endMs);
  const unanswered = await writing;
  const third = Math.ceil(samples.length / 3);
  return {
    first: levelOf(samples.slice(0, third)),
    last: levelOf(samples.slice(-third)),
    failures: errors.failures + unanswered,
    firstFailure: errors.firstFailure,
  };
}

function levelOf(samples: readonly Level[]): Level {
  const of = (name: keyof Level): number => median(samples.map((sample) => sample[name]));
  return {
    ownMiB: of("ownMiB"),
    diskBytes: of("diskBytes"),
    randomPageMs: of("randomPageMs"),
    ascendingPageMs: of("ascendingPageMs"),
  };
}
