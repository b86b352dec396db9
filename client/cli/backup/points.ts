import { openSegment, type Segments } from "../../../storage/backup/continuous/open-segment.ts";
import { type Base, type Stretch, takenAtMs } from "../../../storage/backup/timeline.ts";
import type { BackupKey } from "../../../storage/backup/encryption.ts";
import type { TargetSurvey } from "../../../storage/backup/inventory.ts";
import { Exit, exitCodes } from "../failure.ts";
import { UsageError } from "../input.ts";
import { momentText } from "./moment.ts";

/** A moment that can be restored. Without a stretch, it is that of a backup by itself. */
export interface Point {
  readonly atMs: number;
  readonly base: Base;
  readonly stretch: Stretch | null;
}

/** The clusters that a command means, if a target has several. */
export interface ClusterChoice {
  /** The beginning of an id, from `--cluster`. */
  readonly given: string | undefined;
  /** Preferred over the others, if it has a fitting point. */
  readonly prefers: (clusterId: string) => boolean;
}

/** Returns the points at which periods begin and end, and those of all backups, oldest first. */
export function bordersOf({ bases, chains }: TargetSurvey, { given = "" }: ClusterChoice): Point[] {
  const ends = chains
    .flatMap(({ stretches }) => stretches)
    .flatMap((stretch) =>
      stretch.bases.slice(-1).map((base) => ({ atMs: takenAtMs(stretch.end), base, stretch })),
    );
  return [
    ...bases.map((base) => ({ atMs: takenAtMs(base.manifest), base, stretch: null })),
    ...ends,
  ]
    .filter(({ base }) => base.manifest.cluster_id.startsWith(given))
    .sort((a, b) => a.atMs - b.atMs);
}

/** Returns the newest of some points, of a preferred cluster if there is one. */
export function newestOf(points: readonly Point[], { prefers }: ClusterChoice): Point | undefined {
  return points.findLast(({ base }) => prefers(base.manifest.cluster_id)) ?? points.at(-1);
}

/** Like `newestOf`, but throws if another cluster that fits as well has run at the same time. */
export function latestOf(points: readonly Point[], choice: ClusterChoice): Point | undefined {
  const idOf = (point?: Point) => point?.base.manifest.cluster_id ?? "";
  const newest = newestOf(points, choice);
  const id = idOf(newest);
  const own = points.filter((it) => idOf(it) === id);
  const sinceMs = Math.min(
    ...own.map((it) => takenAtMs((it.stretch?.bases[0] ?? it.base).manifest)),
  );
  const rivals = points.filter(
    (it) => it.atMs >= sinceMs && choice.prefers(idOf(it)) === choice.prefers(id),
  );
  refuseSeveral(rivals);
  return newest;
}

function refuseSeveral(points: readonly Point[]): void {
  const ids = [...new Set(points.map(({ base }) => base.manifest.cluster_id))];
  if (ids.length > 1) {
    throw new UsageError(
      `the target has that moment of several clusters: add --cluster with one of ${ids.join(", ")}`,
    );
  }
}

/** Returns the way to restore a moment, or null. Throws if several clusters have one. */
export function pointAt(survey: TargetSurvey, atMs: number, choice: ClusterChoice): Point | null {
  const all = bordersOf(survey, choice).flatMap((border): Point[] => {
    const base = border.stretch?.bases.findLast(({ manifest }) => takenAtMs(manifest) <= atMs);
    return base && atMs <= border.atMs
      ? [{ ...border, atMs, base }]
      : border.atMs === atMs
        ? [border]
        : [];
  });
  const preferred = all.filter(({ base }) => choice.prefers(base.manifest.cluster_id));
  const points = preferred.length > 0 ? preferred : all;
  refuseSeveral(points);
  return points.find(({ stretch }) => stretch === null) ?? points.at(-1) ?? null;
}

/** Returns the error for a moment that cannot be restored. It names the nearest ones that can. */
export function noPoint(survey: TargetSurvey, atMs: number, choice: ClusterChoice): Exit {
  const borders = bordersOf(survey, choice);
  const before = newestOf(
    borders.filter((each) => each.atMs < atMs),
    choice,
  );
  const after = newestOf(borders.filter((each) => each.atMs > atMs).reverse(), choice);
  const place = !before ? "before the oldest" : after ? "in a gap between the" : "after the newest";
  const idle = before && !after ? " If nothing has changed since, that is the state you want." : "";
  const lines = [
    `${momentText(atMs)} lies ${place} moment${before && after ? "s" : ""} that can be restored. Nothing was changed.`,
    ...(before ? [`The nearest earlier one is ${momentText(before.atMs)}.${idle}`] : []),
    ...(after ? [`The nearest later one is ${momentText(after.atMs)}.`] : []),
    ...(survey.inventory.continuous?.problems ?? [
      "The target has no continuous backup; see --backup-continuous.",
    ]),
  ];
  return new Exit(exitCodes.notFound, lines.join("\n"));
}

/** Returns the segments of a stretch from a number on. */
export function segmentsOf(
  { chain, last }: Pick<Stretch, "chain" | "last">,
  first: number,
  key: BackupKey | null,
): Segments {
  return { first, last, open: (number) => openSegment(chain, number, { key }) };
}
