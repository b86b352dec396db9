import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { describeChange } from "../node/oracle.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";

/** A change of a key, and the time at which the first replica applied it. */
export interface Happened {
  readonly text: string;
  readonly isPut: boolean;
  readonly revision: number;
  readonly atMs: number;
}

/** A key as a reader has seen it. */
export interface SeenKey {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly modRevision: number;
}

/** The true changes of every key, in whichever shards it has been. */
export class Chronicle {
  readonly changes = new Map<string, Happened[]>();

  /** Must be called once for each log entry, when the first replica applies it. */
  add(events: readonly ChangeEvent[], atMs: number): void {
    for (const event of events) {
      const { revision, record, previous } = event;
      const key = text(event.key);
      const known = this.changes.get(key) ?? [];
      this.changes.set(key, known);
      const last = known.at(-1);
      // Several operations of one transaction share a revision.
      const grows = revision > (last?.revision ?? 0) || last?.atMs === atMs;
      check(grows, "revisions grow", () => `${key} has ${revision} after ${last?.revision}`);
      const [found, left] = [previous?.modRevision, last?.isPut ? last.revision : undefined];
      check(found === left, "rows arrive", () => `${key} was at ${left}, and is found at ${found}`);
      known.push({ text: describeChange(event), isPut: record !== null, revision, atMs });
    }
  }

  /**
   * Checks a reading of all keys with a prefix. Each key must appear at most once, and in a state
   * that it had at `sinceMs` or later.
   */
  checkRange(promise: string, prefix: string, seen: readonly SeenKey[], sinceMs: number): void {
    const puts = new Map<string, string>();
    for (const { key, value, modRevision } of seen) {
      const name = text(key);
      check(!puts.has(name) && this.changes.has(name), promise, () => `${name} is superfluous`);
      puts.set(name, `put ${name}=${text(value)}@${modRevision}`);
    }
    for (const [key, all] of this.changes) {
      const put = puts.get(key);
      const first = all.findLastIndex(({ atMs }) => atMs < sinceMs);
      const isTrue =
        !key.startsWith(prefix) ||
        (first < 0 && put === undefined) ||
        all.some((it, at) => at >= first && (put === undefined ? !it.isPut : it.text === put));
      const wanted = () => all[first]?.text.slice(-60);
      check(isTrue, promise, () => `${key} is ${put?.slice(-60)} since ${sinceMs}: ${wanted()}`);
    }
  }
}
