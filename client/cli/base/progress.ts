import { now } from "../../base/time.ts";
import { timeText } from "./output.ts";

/** Shows the progress of a long command. */
export interface ProgressBar {
  /** Adds to the count. Pass `position` if the total has another unit, such as bytes. */
  advance(count: number, position?: number): void;
  set(count: number): void;
  /** Removes the bar, so that other text can be printed. */
  end(): void;
}

/** Time after which the progress appears. Shorter commands show nothing. */
const showAfterMs = 1000;
const redrawMs = 100;
const barColumns = 24;
const clearLine = "\r\x1b[K";

/**
 * Shows a progress bar with the time that is left, or only a number if `total` is null. Shows
 * nothing if stderr is not a terminal. It leaves the standard input and signals to the command.
 */
export function startProgress(
  title: string,
  total: number | null,
  countText: (count: number) => string = String,
): ProgressBar {
  const startedMs = now();
  let nextMs = showAfterMs;
  let done = 0;
  return {
    advance(count, position) {
      done += count;
      const passedMs = now() - startedMs;
      if (!process.stderr.isTTY || passedMs < nextMs) {
        return;
      }
      nextMs = passedMs + redrawMs;
      const counted = `${countText(done)} (${countText(Math.round(done / (passedMs / 1000)))}/s)`;
      const share = total === null ? 0 : Math.min(1, (position ?? done) / total);
      const bar = "█".repeat(Math.round(share * barColumns)).padEnd(barColumns, "░");
      const line =
        share > 0
          ? `${title} ${bar} ${Math.floor(share * 100)}%, ${counted}, ${timeText(passedMs / share - passedMs)} left`
          : `${title}: ${counted}`;
      process.stderr.write(`${clearLine}${line.slice(0, (process.stderr.columns || 80) - 1)}`);
    },
    set(count) {
      this.advance(count - done);
    },
    end() {
      if (nextMs > showAfterMs) {
        process.stderr.write(clearLine);
      }
    },
  };
}
