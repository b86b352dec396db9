import { randomBytes } from "node:crypto";
import type { Input } from "../base/input.ts";
import { printList, timeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Measures writes and reads of small values, and removes them afterwards. */
export async function bench(input: Input, { client }: Connection): Promise<void> {
  const callers = input.count("callers", 16, 1);
  const durationMs = input.duration("duration") ?? 5000;
  const value = randomBytes(input.count("size", 100));
  const prefix = `bench/${randomBytes(6).toString("hex")}/`;
  const keys = new Set<string>();
  const keyOf = (caller: number, count: number): string => `${prefix}${caller}/${count % 100}`;
  const writes = await measure(callers, durationMs, async (caller, count) => {
    const key = keyOf(caller, count);
    keys.add(key);
    await client.put(key, value);
  });
  const reads = await measure(callers, durationMs, async (caller, count) => {
    const key = keyOf(caller, count);
    await client.get(keys.has(key) ? key : keyOf(caller, 0));
  });
  await Promise.all([...keys].map((key) => client.delete(key)));
  const results = { writes, reads };
  await printList(
    input,
    results,
    ["", "per second", "median", "99 %", "longest"],
    Object.entries(results).map(([name, { per_second: rate, ...times }]) => [
      name,
      rate.toFixed(0),
      ...[times.median_ms, times.p99_ms, times.max_ms].map(timeText),
    ]),
  );
}

async function measure(
  callers: number,
  durationMs: number,
  call: (caller: number, count: number) => Promise<void>,
) {
  const startedMs = performance.now();
  const times: number[] = [];
  const run = async (caller: number): Promise<void> => {
    for (let count = 0; performance.now() - startedMs < durationMs; count++) {
      const sentMs = performance.now();
      await call(caller, count);
      times.push(performance.now() - sentMs);
    }
  };
  await Promise.all(Array.from({ length: callers }, (_, caller) => run(caller)));
  times.sort((a, b) => a - b);
  const at = (share: number): number => times[Math.floor(times.length * share)] ?? 0;
  return {
    per_second: times.length / ((performance.now() - startedMs) / 1000),
    median_ms: at(0.5),
    p99_ms: at(0.99),
    max_ms: times.at(-1) ?? 0,
  };
}
