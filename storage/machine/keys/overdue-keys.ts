import type { ChangeEvent } from "../../commands/commands.ts";
import type { ScanQuery } from "../../commands/queries.ts";
import type { Horizon, IsOverdue } from "../deadlines/horizon.ts";
import type { StoredRecord } from "./key-record.ts";

/** Finds the keys that one scan must leave out. Create it in the step that opens the scan. */
export class OverdueKeys {
  /** Whether the scan has left out a key that may have been present at `since`. */
  hasChanged = false;
  readonly #isOverdue: IsOverdue;
  /** The horizons at the revision `at` and at the position `since`. Null if they are unknown. */
  readonly #atMs: number | null;
  readonly #sinceMs: number | null;

  constructor(horizon: Horizon, query: Pick<ScanQuery, "at" | "since"> = {}) {
    const { at = Infinity, since = Infinity } = query;
    this.#isOverdue = horizon.view();
    this.#atMs = horizon.before(({ revision }) => revision > at);
    this.#sinceMs = horizon.before(({ position }) => position > since);
  }

  /** Whether the replica still knows which keys were overdue at the revision of the scan. */
  get isKnown(): boolean {
    return this.#atMs !== null;
  }

  /** Returns whether the scan must leave out a stored key. */
  hides(key: Uint8Array, { dueMs }: StoredRecord): boolean {
    if (dueMs === null || dueMs > (this.#atMs ?? 0) || !this.#isOverdue(key, dueMs)) {
      return false;
    }
    this.hasChanged ||= dueMs > (this.#sinceMs ?? -1);
    return true;
  }

  /** Returns whether a key that a later change has removed was overdue at that revision. */
  wasHidden({ dueMs = Infinity }: ChangeEvent): boolean {
    return dueMs <= (this.#atMs ?? 0);
  }

  /** The same at `since`. Such a removal has changed nothing for a reader. */
  wasHiddenAtStart({ dueMs = Infinity }: ChangeEvent): boolean {
    return dueMs <= (this.#sinceMs ?? -1);
  }
}
