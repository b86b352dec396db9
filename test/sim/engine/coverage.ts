/** The features that clients use. */
export const workloads = [
  "keys",
  "ttl",
  "locks",
  "queues",
  "watches",
  "transactions",
  "large",
  "namespaces",
  "bulk",
] as const;

/** The features whose pairs `--coverage` counts. */
export const features = [
  ...workloads,
  ...(["joins", "drains", "shards", "factor", "readers", "backups", "archive"] as const),
  ...(["restore", "prefix", "recovery", "upgrade"] as const),
  ...(["crashes", "partitions", "full disks", "damage"] as const),
] as const;

export type Feature = (typeof features)[number];

type Span = readonly [fromMs: number, untilMs: number];

/** Records when each feature was active in one run. */
export class Coverage {
  readonly #spans = new Map<Feature, Span[]>();
  readonly #seenMs = new Map<Feature, number>();

  add(feature: Feature, fromMs: number, untilMs: number): void {
    const spans = this.#spans.get(feature) ?? [];
    this.#spans.set(feature, spans);
    spans.push([fromMs, untilMs]);
  }

  /** Takes a sample. A feature counts as active between two samples that both find it so. */
  sample(feature: Feature, isActive: boolean, nowMs: number): void {
    if (isActive) {
      this.add(feature, this.#seenMs.get(feature) ?? nowMs, nowMs);
      this.#seenMs.set(feature, nowMs);
    } else {
      this.#seenMs.delete(feature);
    }
  }

  /** The pairs that were active at the same time. A feature that was active pairs with itself. */
  get pairs(): readonly string[] {
    const active = features.filter((feature) => this.#spans.has(feature));
    const sorted = active.map((it) => (this.#spans.get(it) ?? []).sort(([a], [b]) => a - b));
    return active.flatMap((one, at) =>
      active
        .filter((_, other) => other <= at && overlap(sorted[at] ?? [], sorted[other] ?? []))
        .map((other) => `${one} + ${other}`),
    );
  }
}

function overlap(ones: readonly Span[], others: readonly Span[]): boolean {
  let at = 0;
  let otherAt = 0;
  for (;;) {
    const one = ones[at];
    const other = others[otherAt];
    if (one === undefined || other === undefined) {
      return false;
    } else if (one[1] < other[0]) {
      at += 1;
    } else if (other[1] < one[0]) {
      otherAt += 1;
    } else {
      return true;
    }
  }
}

/** Returns a table of the number of seeds for each pair, and a line with the rarest pairs. */
export function tableOf(seeds: readonly (readonly string[])[]): readonly string[] {
  const groups = Map.groupBy(seeds.flat(), (pair) => pair);
  const countOf = (pair: string): number => groups.get(pair)?.length ?? 0;
  const rows = features.map((one, at) => features.slice(0, at + 1).map((it) => `${one} + ${it}`));
  const line = (name: string, cells: readonly unknown[]): string =>
    name.padEnd(12) + cells.map((cell) => String(cell).slice(0, 5).padStart(6)).join("");
  const rarest = rows.flat().sort((a, b) => countOf(a) - countOf(b));
  const named = rarest.slice(0, 6).map((pair) => `${pair} ${countOf(pair)}`);
  return [
    ...rows.map((pairs, at) => line(features[at] ?? "", pairs.map(countOf))),
    line("", features),
    `rarest pairs: ${named.join(", ")}`,
  ];
}
