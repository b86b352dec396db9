import { rangeOf, type ScanRequest } from "../../../server/data/keyspace/listing.ts";
import { contentOf, type Happened } from "../engine/chronicle.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

interface SeenPage {
  /** The range in which the page has all keys. */
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
  /** Each key with its content and revision, or only their number. */
  readonly shown: readonly string[] | number;
  /** The size of the keys and their values, if the page has it. */
  readonly sizeBytes?: number | undefined;
  readonly isSnapshot: boolean;
}

type TimedPage = SeenPage & { readonly fromMs: number; readonly untilMs: number };

/** Clients that read single pages of lists and counts with the default consistency. */
export function pages(stage: Stage): Part {
  const { chronicle, generation, time } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const seen: TimedPage[] = [];
  const read = async (): Promise<void> => {
    const key = random.pick(["", ...chronicle.changes.keys()]);
    const request: ScanRequest = {
      ...rangeOf(bytes(key.slice(0, random.pick([0, 0, 2, key.length]))), null, null),
      ...{ delimiter: null, keysOnly: false, bytesMax: 2 ** 20, reverse: random.chance(0.3) },
      limit: random.pick([2, 5, 1000, 1000]),
      consistency: { type: "linearizable" },
    };
    const counts = random.chance(0.25);
    const method = random.pick(["count", "sizes"] as const);
    const fromMs = time.now;
    const ending = await stage.request(
      "keys",
      false,
      async ({ keyspace }, call): Promise<SeenPage> => {
        if (counts) {
          const { count, sizes, next } = await keyspace[method](
            { ...request, reverse: false },
            call,
          );
          return {
            start: request.start,
            end: next ?? request.end,
            shown: count,
            sizeBytes: sizes?.bytes,
            isSnapshot: false,
          };
        }
        return keyspace.page(request, call, async (listing) => {
          const shown: string[] = [];
          await listing.forEach(
            (it) =>
              "key" in it &&
              shown.push(`${text(it.key)}=${contentOf(it.record)}@${it.record.modRevision}`) <
                request.limit,
          );
          const bound = request.reverse ? "start" : "end";
          const rest = (await listing.hasMore()) && { [bound]: listing.position };
          return { ...request, ...rest, shown, isSnapshot: listing.moment !== undefined };
        });
      },
      generation,
    );
    if (ending.type === "done") {
      seen.push({ ...ending.value, fromMs, untilMs: time.now });
    }
  };
  return {
    work: () => loops.repeat(20, read),
    stop: loops.stop,
    // A recovery loses changes.
    check: () => seen.forEach((page) => stage.recoveryTerm === 0 && checkPage(stage, page)),
  };
}

/**
 * A page must have exactly the changes up to one time of its request, if no transaction was half
 * applied then. Or it has those up to one revision, among them all from before its request.
 */
function checkPage(stage: Stage, page: TimedPage): void {
  const { chronicle } = stage;
  const { start, end, shown, fromMs, untilMs } = page;
  const keys = [...chronicle.changes].filter(
    ([key]) =>
      Buffer.compare(bytes(key), start) >= 0 && (!end || Buffer.compare(bytes(key), end) < 0),
  );
  const changes = keys.flatMap(([, all]) => all);
  // A restore brings keys without changes.
  if (changes.some(({ revision }) => revision === null)) {
    return;
  }
  const during = changes.filter(({ atMs }) => atMs >= fromMs && atMs <= untilMs);
  const revisions = (some: readonly Happened[]) => some.map(({ revision }) => revision ?? 0);
  const known = Math.max(0, ...revisions(changes.filter(({ atMs }) => atMs < fromMs)));
  const moments = [
    ...[fromMs, ...during.map(({ atMs }) => atMs)].map((ms) => (it: Happened) => it.atMs <= ms),
    ...[known, ...revisions(during).filter((each) => each > known)].map(
      (revision) => (it: Happened) => (it.revision ?? 0) <= revision,
    ),
  ];
  const idOf = ({ home, revision }: Happened): string => `${home}/${revision}`;
  const fits = (has: (change: Happened) => boolean): boolean => {
    const state = keys.flatMap(([key, all]) => {
      const last = all.findLast(has);
      const item = `${key}=${last?.content}@${last?.revision}`;
      const isLeftOut = last?.mayBeHidden && typeof shown !== "number" && !shown.includes(item);
      return typeof last?.content === "string" && !isLeftOut ? item : [];
    });
    // A count may leave overdue keys out, but need not.
    const lasts = keys.map(([, all]) => all.findLast(has));
    const hidden = lasts.filter((it) => it?.mayBeHidden);
    const sizeOf = (some: typeof lasts) => some.reduce((sum, it) => sum + (it?.sizeBytes ?? 0), 0);
    const lackedBytes = sizeOf(lasts) - (page.sizeBytes ?? sizeOf(lasts));
    const isWithin = (lacked: number, most: number): boolean => lacked >= 0 && lacked <= most;
    const isEqual =
      typeof shown === "number"
        ? isWithin(state.length - shown, hidden.length) && isWithin(lackedBytes, sizeOf(hidden))
        : state.sort().join() === shown.toSorted().join();
    const parts = isEqual ? changes.filter(({ home }) => home !== undefined) : [];
    const begun = new Set(parts.filter(has).map(idOf));
    return isEqual && parts.every((it) => has(it) || !begun.has(idOf(it)));
  };
  check(moments.some(fits), "pages", () => {
    return `no moment from ${fromMs} to ${untilMs} has ${String(shown)} from "${text(start)}" on`;
  });
  stage.count("checked", page.isSnapshot ? "pages as snapshots" : "pages");
  stage.count("checked", "pages of sizes", Number(page.sizeBytes !== undefined));
}
