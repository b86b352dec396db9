/**
 * The name of each measure, and the rise that it may show without a leak. Buffers and the disk
 * need room, because the logs hold a changing number of large values. The archive of continuous
 * backup keeps at least a day, so its measure is its growth in a minute.
 */
const measures = {
  objectsMiB: { name: "MiB of objects", slack: 6 },
  buffersMiB: { name: "MiB of buffers", slack: 24 },
  ownMiB: { name: "MiB resident", slack: 48 },
  heapPagesMiB: { name: "MiB of heap pages", slack: 48 },
  openFiles: { name: "open files", slack: 8 },
  timers: { name: "timers", slack: 5 },
  diskMiB: { name: "MiB on disk", slack: 48 },
  archiveKiB: { name: "KiB a minute into the archive", slack: 256 },
} as const;
type Measure = keyof typeof measures;
const measureKeys = Object.keys(measures) as Measure[];

/** The resources of one process between two rounds, when the cluster always has the same data. */
export interface Sample extends Readonly<Record<Measure, number>> {
  readonly node: string;
  readonly pid: number;
  /** Time since the start of the test. */
  readonly minute: number;
  /** The compiled code in the heap. `objectsMiB` is the rest of the heap. */
  readonly codeMiB: number;
}

/** Time in which a new process fills its caches, and the answers that it keeps begin to expire. */
const warmUpMinutes = 10;
/** Minimum time and number of samples after the warm-up. With less, a trend may be chance. */
const judgedMinutesMin = 10;
const judgedSamplesMin = 6;

/** The first, second and last third of the samples of one process after its warm-up. */
type Thirds = readonly (readonly Sample[])[];

/**
 * Returns a sentence for each measure of a process whose lowest value rises from each third of the
 * samples to the next. So neither a peak, nor a single step, nor a cache that fills and then stays
 * full is a leak.
 */
export function checkGrowth(samples: readonly Sample[]): readonly string[] {
  return longLives(samples).flatMap((thirds) => {
    const growing = measureKeys.filter((measure) => {
      const [first = 0, second = 0, last = 0] = lowest(thirds, measure);
      const { slack } = measures[measure];
      const isSteady = Math.min(second - first, last - second) > slack / 4;
      return isSteady && last > first + slack;
    });
    return growing.map((measure) => `${nameOf(thirds)} grows: ${trendOf(thirds, measure)}`);
  });
}

/** Returns a line for each process that has lived long enough for `checkGrowth`. */
export function describeTrends(samples: readonly Sample[]): readonly string[] {
  return longLives(samples).map((thirds) => {
    const trends = measureKeys.map((measure) => trendOf(thirds, measure));
    return `${nameOf(thirds)}: ${trends.join("; ")}`;
  });
}

/** Returns one sample as a line. */
export function describeSample(sample: Sample): string {
  const figures = measureKeys.map((key) => `${Math.round(sample[key])} ${measures[key].name}`);
  const code = `${Math.round(sample.codeMiB)} MiB of code`;
  return `${sample.node} (process ${sample.pid}): ${[code, ...figures].join(", ")}`;
}

/** Returns the samples of each process. */
export function livesOf(samples: readonly Sample[]): readonly (readonly Sample[])[] {
  return [...Map.groupBy(samples, ({ node, pid }) => `${node} ${pid}`).values()];
}

function longLives(samples: readonly Sample[]): readonly Thirds[] {
  return livesOf(samples).flatMap((life) => {
    const warm = life.filter(({ minute }) => minute >= (life[0]?.minute ?? 0) + warmUpMinutes);
    const minutes = (warm.at(-1)?.minute ?? 0) - (warm[0]?.minute ?? 0);
    if (minutes < judgedMinutesMin || warm.length < judgedSamplesMin) {
      return [];
    }
    const size = Math.floor(warm.length / 3);
    return [[warm.slice(0, size), warm.slice(size, -size), warm.slice(-size)]];
  });
}

function lowest(thirds: Thirds, measure: Measure): readonly number[] {
  return thirds.map((third) => Math.min(...third.map((sample) => sample[measure])));
}

function trendOf(thirds: Thirds, measure: Measure): string {
  return `${lowest(thirds, measure).map(Math.round).join(", ")} ${measures[measure].name}`;
}

function nameOf(thirds: Thirds): string {
  const minutes = thirds.flat().map(({ minute }) => Math.round(minute));
  return `${thirds[0]?.[0]?.node} from minute ${minutes[0]} to ${minutes.at(-1)}`;
}
