import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import { eraOf } from "../../../cluster/raft/force.ts";
import { LogIndex, recoveryJump, type ShardId } from "../../../cluster/types.ts";
import type { Place } from "../node/oracle.ts";

/** Follows the entries that shards have applied, and finds those that a recovery has lost. */
export class Logs {
  /** For each shard that was revived, the time of its latest revival. */
  readonly revivedMs = new Map<ShardId, number>();
  readonly #eras = new Map<ShardId, number>();
  readonly #reachedMs = new Map<Place, number>();
  readonly #lost = new Map<ShardId, readonly Place[]>();
  readonly #places = new Map<ShardId, Place[]>();

  get shards(): readonly ShardId[] {
    return [...this.#places.keys()];
  }

  /** Returns whether a replica is from before the latest revival of its shard. */
  readonly isOutdated = ({ shard, raft }: Replica): boolean =>
    eraOf(raft.term) < (this.#eras.get(shard) ?? 0);

  /** Returns whether a recovery has just forced this replica. */
  isRevived({ shard, raft }: Replica): boolean {
    return eraOf(raft.term) > (this.#eras.get(shard) ?? 0);
  }

  /** Returns the place of the entry that a replica has applied last. */
  reach({ shard, raft, machine }: Replica, nowMs: number): Place {
    const [index, last] = [machine.appliedIndex, this.lastOf(shard)];
    const term = raft.termAt(index) ?? 0;
    if (last?.index === index && last.term === term) {
      return last;
    }
    const place = { shard, index, term, lostMs: null };
    const places = this.#places.get(shard) ?? [];
    this.#places.set(shard, places);
    const isNewest = last === undefined || positionOf(place) > positionOf(last);
    if (isNewest) {
      this.#reachedMs.set(place, nowMs);
    }
    places.splice(isNewest ? places.length : 0, 0, place);
    return place;
  }

  /** Returns the last entry that any replica of a shard has applied, and that is not lost. */
  lastOf(shard: ShardId): Place | undefined {
    return this.#places.get(shard)?.at(-1);
  }

  /** Returns a time up to which a shard has kept everything that it has applied. */
  keptUntilMs(shard: ShardId): number {
    return Math.max(
      0,
      ...(this.#places.get(shard) ?? []).map((it) => this.#reachedMs.get(it) ?? 0),
    );
  }

  /** Marks the entries that a survivor lacks as lost. Returns whether there are any. */
  revive({ shard, raft, machine }: Replica, nowMs: number): boolean {
    const { appliedIndex } = machine;
    const era = eraOf(raft.termAt(appliedIndex) ?? 0);
    const isKept = ({ index, term }: Place): boolean =>
      index <= appliedIndex ? eraOf(term) <= era : raft.termAt(LogIndex(index)) === term;
    const { kept = [], lost = [] } = Object.groupBy(this.#places.get(shard) ?? [], (place) =>
      isKept(place) ? "kept" : "lost",
    );
    this.#lost.set(shard, lost);
    lost.forEach((place) => (place.lostMs = nowMs));
    this.#places.set(
      shard,
      kept.toSorted((a, b) => positionOf(a) - positionOf(b)),
    );
    this.#eras.set(shard, eraOf(raft.term));
    this.revivedMs.set(shard, nowMs);
    return lost.length > 0;
  }

  /** Returns whether a replica has applied an entry that the latest revival has lost. */
  isLost({ shard, raft, machine: { appliedIndex } }: Replica): boolean {
    const term = raft.termAt(appliedIndex);
    return (
      this.#lost.get(shard)?.some((it) => it.index === appliedIndex && it.term === term) === true
    );
  }

  /** Forgets a shard whose id may be used again. */
  forget(shard: ShardId): void {
    this.#places.delete(shard);
    this.#eras.delete(shard);
  }
}

/** Returns the position of an entry, as watches name it. */
function positionOf({ index, term }: Place): number {
  return index + eraOf(term) * recoveryJump;
}
