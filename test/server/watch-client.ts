import assert from "node:assert/strict";
import type { ShardId } from "../../cluster/types.ts";
import type { WatchFilter, WatchPosition, WatchPositions } from "../../server/base/api/service.ts";
import { matches } from "../../server/data/watch/filter.ts";
import { decodePositions, encodePositions, positionAt } from "../../server/data/watch/positions.ts";
import type { ChangeEvent, KeyRecord } from "../../storage/commands/commands.ts";
import type { SingleItem } from "../support/watch-items.ts";
import type { WatchNodes } from "./watch-nodes.ts";

/**
 * A client of a watch that checks every item against the changes that were really committed. It can
 * resume the watch on any node.
 */
export class WatchClient {
  readonly filter: WatchFilter;
  readonly wantPrevious: boolean;
  readonly initial: boolean;
  readonly #all: WatchNodes;
  /** The encoded position at which the next connection resumes. Null before the first item. */
  cursor: string | null = null;
  changes = 0;
  resets = 0;
  /** The keys received so far while the current state is being sent. Null at other times. */
  #telling: Map<string, KeyRecord> | null = null;
  #positions: WatchPositions | null = null;

  constructor(
    all: WatchNodes,
    filter: WatchFilter,
    options: { readonly wantPrevious: boolean; readonly initial: boolean },
  ) {
    this.#all = all;
    this.filter = filter;
    this.wantPrevious = options.wantPrevious;
    this.initial = options.initial;
  }

  /** Returns the request of the watch without its signal. */
  get request() {
    return {
      filter: this.filter,
      after: this.cursor === null ? null : decodePositions(this.cursor),
      initial: this.initial,
      wantPrevious: this.wantPrevious,
    };
  }

  /** Must be called before each new connection. */
  connected(): void {
    const isResumed = this.cursor !== null;
    // A resumed watch continues with changes, unless it begins with `reset`.
    this.#telling = this.initial && !isResumed ? new Map() : null;
  }

  take(item: SingleItem): void {
    switch (item.type) {
      case "filler":
        return;
      case "reset":
        this.resets += 1;
        this.#telling = new Map();
        break;
      case "synced":
        this.#checkState(item.positions);
        break;
      case "change":
        this.#change(item.event, item.positions);
        break;
      case "progress":
        this.#moved(item.positions, null);
        break;
    }
    this.cursor = encodePositions(item.positions);
    if (this.#telling === null) {
      this.#positions = item.positions;
    }
  }

  /** Whether the client has received all committed changes. */
  get isComplete(): boolean {
    return (
      this.#telling === null &&
      this.#positions !== null &&
      [...this.#positions].every(([shard, { index }]) => index >= this.#all.log(shard).length)
    );
  }

  #change(event: ChangeEvent, positions: WatchPositions): void {
    assert.ok(matches(this.filter, event.key), "a change outside of the filter");
    this.changes += 1;
    if (this.#telling !== null) {
      assert.equal(positions.size, 0, "positions before the state is complete");
      const key = textOf(event.key);
      if (event.record === null) {
        assert.ok(this.#telling.delete(key), "deletion of a key that the client has not received");
      } else {
        const known = this.#telling.get(key);
        assert.ok(
          known === undefined || known.modRevision < event.revision,
          "the same change twice",
        );
        this.#telling.set(key, event.record);
      }
      return;
    }
    this.#moved(positions, event);
  }

  /**
   * Checks that `event` is the only matching change between the client's last positions and
   * `positions`. If `event` is null, there must be no matching change.
   */
  #moved(positions: WatchPositions, event: ChangeEvent | null): void {
    if (this.#positions !== null) {
      const missed: ChangeEvent[] = [];
      for (const [shard, to] of positions) {
        const from = this.#positions.get(shard);
        assert.ok(from !== undefined, "a position in an unknown shard");
        assert.ok(compare(from, to) <= 0, "a lower position than before");
        missed.push(...this.#between(shard, from, to));
      }
      assert.deepEqual(missed.map(plain), event === null ? [] : [plain(event)]);
    } else {
      assert.equal(event, null, "a change before the first positions");
    }
  }

  #between(shard: ShardId, from: WatchPosition, to: WatchPosition): readonly ChangeEvent[] {
    const found: ChangeEvent[] = [];
    for (const { index, events } of this.#all.truth.get(shard) ?? []) {
      events.forEach((event, ordinal) => {
        const at =
          ordinal === events.length - 1
            ? positionAt(index)
            : { index: index - 1, events: ordinal + 1 };
        if (compare(at, from) > 0 && compare(at, to) <= 0 && matches(this.filter, event.key)) {
          found.push(this.wantPrevious ? event : { ...event, previous: null });
        }
      });
    }
    return found;
  }

  #checkState(positions: WatchPositions): void {
    const told = this.#telling;
    assert.ok(told !== null, "`synced` without a state before it");
    const expected = new Map<string, KeyRecord>();
    for (const [shard, { index, events }] of positions) {
      assert.equal(events, 0);
      for (const entry of this.#all.truth.get(shard) ?? []) {
        for (const { key, record } of entry.index <= index ? entry.events : []) {
          if (matches(this.filter, key)) {
            if (record === null) {
              expected.delete(textOf(key));
            } else {
              expected.set(textOf(key), record);
            }
          }
        }
      }
    }
    assert.deepEqual(sorted(told), sorted(expected));
    this.#telling = null;
  }
}

function compare(a: WatchPosition, b: WatchPosition): number {
  return a.index - b.index || a.events - b.events;
}

function textOf(key: Uint8Array): string {
  return Buffer.from(key).toString("latin1");
}

function sorted(state: ReadonlyMap<string, KeyRecord>) {
  return [...state].map(([key, record]) => [key, plainRecord(record)]).sort();
}

function plain({ kind, key, revision, record, previous }: ChangeEvent) {
  return {
    kind,
    key: textOf(key),
    revision,
    record: record && plainRecord(record),
    previous: previous && plainRecord(previous),
  };
}

function plainRecord({
  value,
  contentType,
  createRevision,
  modRevision,
  version,
  ttlMs,
}: KeyRecord) {
  const text = textOf(value);
  return { text, contentType, createRevision, modRevision, version, ttlMs };
}
