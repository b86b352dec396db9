/** Number of separate periods of a stage that a later, longer period can still join. */
const periodsMax = 64;

/**
 * The milliseconds that a request has spent in each stage. Time in which several of its operations
 * were in the same stage counts once, so no stage is longer than the request.
 */
export class StageTimes extends Map<string, number> {
  /** By stage: the end of the forgotten periods, then the start and the end of each later one. */
  readonly #periods: Record<string, number[]> = {};

  /** Records a period in a stage. Must be called when the period ends. */
  add(stage: string, fromMs: number, toMs: number): void {
    const periods = (this.#periods[stage] ??= [-Infinity]);
    let totalMs = this.get(stage) ?? 0;
    let startMs = fromMs;
    while (periods.length > 1 && (periods.at(-1) ?? 0) >= startMs) {
      const [endMs, beginMs] = [periods.pop() ?? 0, periods.pop() ?? 0];
      totalMs -= endMs - beginMs;
      startMs = Math.min(startMs, beginMs);
    }
    startMs = Math.max(startMs, periods[0] ?? 0);
    if (periods.push(startMs, toMs) > 1 + 2 * periodsMax) {
      periods.splice(0, 2);
    }
    this.set(stage, totalMs + toMs - startMs);
  }
}
