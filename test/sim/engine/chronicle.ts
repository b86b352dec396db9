import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import type { MaybeLarge } from "../../../storage/commands/large-manifest.ts";
import { describeChange, type Place } from "../node/oracle.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";

/** A state that a key has got. */
export interface Happened {
  /** The change as a watcher gets it. Empty if there was no event. */
  readonly text: string;
  /** Null if the key is absent. */
  readonly content: string | null;
  /** The size of the key and its value. Only a put with an event has it. */
  readonly sizeBytes?: number | undefined;
  /** Null if there was no event, so that any revision is right. */
  readonly revision: number | null;
  /** The time at which the first replica applied it. */
  readonly atMs: number;
  /** Its log entry. Null if the state is possible, but was never certain. */
  readonly place: Place | null;
  /** The home shard of its transaction over shards. */
  readonly home?: number | undefined;
  /** Whether it has found the key in another state than the change before had left. */
  readonly followsLoss?: boolean;
  /**
   * Whether readers may have missed the key before its next change, because it was overdue. The
   * parts that write such keys check when that may happen.
   */
  mayBeHidden?: boolean;
}

/** A key as a reader has seen it. */
export interface SeenKey extends MaybeLarge {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly modRevision: number;
}

const never: Happened = { text: "", content: null, revision: null, atMs: 0, place: null };

/**
 * The model of all keys: their true changes, in whichever shards they have been. A key has the
 * state of its last change. After a recovery, it may also have that of the last change whose entry
 * has survived, or any state in between, because an arc move may have saved a lost change.
 */
export class Chronicle {
  readonly changes = new Map<string, Happened[]>();
  /** The highest revision of any change. */
  revision = 0;

  /** Must be called once for each log entry, when the first replica applies it. */
  add(events: readonly ChangeEvent[], place: Place, atMs: number): void {
    for (const event of events) {
      const { revision, record, previous, home } = event;
      const key = text(event.key);
      const known = this.#of(key);
      if (event.dueMs === undefined && known.at(-1)?.place?.lostMs === null) {
        (known.at(-1) as Happened).mayBeHidden = false;
      }
      const possible = statesAt(known, atMs);
      const [last = never, sure = never] = [possible[0], possible.at(-1)];
      // Several operations of one transaction share a revision.
      const grows = revision > (sure.revision ?? 0) || sure.atMs === atMs;
      check(grows, "revisions grow", () => `${key} has ${revision} after ${sure.revision}`);
      const isFound = possible.some((state) => fits(state, previous));
      check(isFound, "rows arrive", () => {
        return `shard ${place.shard} finds ${key} as ${nameOf(previous)}, not ${namesOf(possible)}`;
      });
      known.push({
        ...{ text: describeChange(event), content: record && contentOf(record), revision },
        ...(record && {
          sizeBytes: event.key.length + (record.large?.sizeBytes ?? record.value.length),
        }),
        ...{ atMs, place, home, followsLoss: !fits(last, previous) },
        mayBeHidden: record !== null && record.ttlMs !== null,
      });
      this.revision = Math.max(this.revision, revision);
    }
  }

  /** Takes a state that a key gets without an event, or may get if `place` is null. */
  assume(key: string, record: Content | null, place: Place | null, atMs: number): void {
    this.#of(key).push({ ...never, content: record && contentOf(record), place, atMs });
  }

  /** Lets a key lose its changes after `sinceMs`, because a plan has announced that. */
  giveUp(key: string, sinceMs: number, nowMs: number): void {
    const lose = (change: Happened): Happened =>
      change.atMs > sinceMs && change.place?.lostMs === null
        ? { ...change, place: { ...change.place, lostMs: nowMs } }
        : change;
    this.changes.set(key, this.#of(key).map(lose));
  }

  /** Returns the states that a key may have now. The newest comes first. */
  statesOf(key: string): readonly Happened[] {
    return statesAt(this.changes.get(key) ?? [], Number.MAX_VALUE);
  }

  /** Checks that a key was as a reader has seen it, at `sinceMs` or later. */
  checkKey(promise: string, key: string, seen: SeenKey | null, sinceMs: number): void {
    const all = this.changes.get(key) ?? [];
    const later = all.filter(({ atMs }) => atMs > sinceMs);
    // A recovery during the read may have brought back an earlier state.
    const times = [sinceMs, ...all.flatMap(({ place }) => place?.lostMs ?? [])];
    const states = [...new Set(times.filter((ms) => ms >= sinceMs))]
      .flatMap((ms) => statesAt(all, ms))
      .concat(later);
    const isTrue = states.some((state) => fits(state, seen));
    check(isTrue, promise, () => `${key} is ${nameOf(seen)} since ${sinceMs}: ${namesOf(states)}`);
  }

  /** Checks a reading of all keys with a prefix, each as `checkKey` does. */
  checkRange(promise: string, prefix: string, seen: readonly SeenKey[], sinceMs: number): void {
    const found = this.#byKey(promise, seen);
    for (const key of this.changes.keys()) {
      if (key.startsWith(prefix)) {
        this.checkKey(promise, key, found.get(key) ?? null, sinceMs);
      }
    }
  }

  /**
   * Checks that all keys were as a backup has them, at one moment between two times. A backup has
   * the writes of decided transactions before their shards apply them.
   */
  checkMoment(
    seen: readonly SeenKey[],
    [fromMs, untilMs]: readonly [number, number],
    isJudged: (key: string) => boolean,
  ): void {
    const found = this.#byKey(
      "backups",
      seen.filter(({ key }) => isJudged(text(key))),
    );
    const keys = [...this.changes].filter(([key]) => isJudged(key));
    const times = keys.flatMap(([, all]) => all.map(({ atMs }) => atMs));
    const objections = [fromMs, ...times.filter((ms) => ms > fromMs && ms <= untilMs)].map((ms) => {
      for (const [key, all] of keys) {
        const next = all.find(({ atMs }) => atMs > ms);
        const decided = all.filter((it) => it.home !== undefined && it.revision === next?.revision);
        const [states, own] = [[...statesAt(all, ms), ...decided], found.get(key) ?? null];
        if (!states.some((state) => fits(state, own))) {
          return `${key} is ${nameOf(own)} at ${ms}, not ${namesOf(states)}`;
        }
      }
      return null;
    });
    check(objections.includes(null), "backups", () => String(objections[0]));
  }

  #byKey(promise: string, seen: readonly SeenKey[]): ReadonlyMap<string, SeenKey> {
    const found = new Map<string, SeenKey>();
    for (const each of seen) {
      const key = text(each.key);
      check(!found.has(key) && this.changes.has(key), promise, () => `${key} is superfluous`);
      found.set(key, each);
    }
    return found;
  }

  #of(key: string): Happened[] {
    const known = this.changes.get(key) ?? [];
    this.changes.set(key, known);
    return known;
  }
}

type Content = Pick<SeenKey, "value" | "large">;
type Version = Omit<SeenKey, "key">;

/** Begins the content of a large value. */
export const largeMark = "large ";

/** Returns a text that stands for the value of a record. */
export function contentOf({ value, large }: Content): string {
  return large ? largeMark + Buffer.from(large.sha256).toString("hex") : text(value);
}

function statesAt(all: readonly Happened[], ms: number): readonly Happened[] {
  const end = all.findLastIndex(({ atMs }) => atMs <= ms);
  const sure = all.findLastIndex(
    ({ place }, at) => at <= end && place !== null && (place.lostMs ?? Infinity) > ms,
  );
  return [...(sure < 0 ? [never] : []), ...all.slice(Math.max(0, sure), end + 1)].reverse();
}

function fits({ content, revision, mayBeHidden }: Happened, seen: Version | null): boolean {
  return seen === null
    ? content === null || mayBeHidden === true
    : (revision ?? seen.modRevision) === seen.modRevision && content === contentOf(seen);
}

function nameOf(seen: Version | null): string {
  return seen === null ? "absent" : `${contentOf(seen).slice(-30)}@${seen.modRevision}`;
}

function namesOf(states: readonly Happened[]): string {
  const name = ({ content, revision, place, atMs }: Happened): string =>
    `${content?.slice(-30) ?? "absent"}@${revision} (shard ${place?.shard} at ${atMs.toFixed(1)})`;
  return (states.length > 4 ? [...states.slice(0, 2), ...states.slice(-2)] : states)
    .map(name)
    .join(" or ");
}
