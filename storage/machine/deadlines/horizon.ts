import { containsKey } from "../../../cluster/sharding/arcs.ts";
import type { ArcTransfer } from "../../commands/arc-commands.ts";
import * as field from "../../codec/fields.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { TableOptions } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { TransactionLedger } from "../../transactions/ledger.ts";

/** Returns whether a key with this due time is absent for clients. */
export type IsOverdue = (key: Uint8Array, dueMs: number) => boolean;

/** The dependencies of the horizon. */
export interface HorizonOptions extends TableOptions {
  readonly ledger: Pick<TransactionLedger, "parts">;
  /** Returns the shard's part in an arc move. */
  readonly transfer: () => ArcTransfer | null;
  /** Returns whether a whole restore, or a standby, is filling or emptying the shard. */
  readonly isRestoring: () => boolean;
}

interface HorizonRow {
  readonly lifeMs: number;
  /** The last move during whose export the horizon has advanced, and the horizon before that. */
  readonly moveId: number;
  readonly movingMs: number;
}

/** An advance of the horizon. */
export interface HorizonStep {
  readonly revision: number;
  readonly position: number;
  readonly beforeMs: number;
}

/** Number of steps that a replica remembers. A backlog causes one at each tick. */
const stepsMax = 4096;

const horizonRow = Uint8Array.of(1);
const { uint } = field;
const rowField = field.versioned(
  "the horizon",
  1,
  field.struct<HorizonRow>({ lifeMs: uint, moveId: uint, movingMs: uint }),
);
const firstRow: HorizonRow = { lifeMs: 0, moveId: 0, movingMs: 0 };

/**
 * The time of the expiry clock up to which keys are absent, although their rows still exist. It is
 * part of the state and never goes back, so no replica can show a key that another has hidden.
 */
export class Horizon {
  readonly #options: HorizonOptions;
  #row = firstRow;
  /** The latest steps, the oldest first. */
  #steps: HorizonStep[] = [];

  constructor(options: HorizonOptions) {
    this.#options = options;
    this.reload();
  }

  /** No key that is due later is overdue. */
  get lifeMs(): number {
    return this.#row.lifeMs;
  }

  /** Hides further keys. That takes a revision, so that each revision names one state. */
  advance(lifeMs: number): void {
    const { store, nextRevision } = this.#options;
    const before = this.#row;
    if (lifeMs <= before.lifeMs) {
      return;
    }
    const moveId = this.#exported()?.id ?? before.moveId;
    const movingMs = moveId === before.moveId ? before.movingMs : before.lifeMs;
    this.#row = { lifeMs, moveId, movingMs };
    store.write(stateTable.expiryClock, horizonRow, rowField.write, this.#row);
    const step = { revision: nextRevision(), position: store.position, beforeMs: before.lifeMs };
    if (this.#steps.push(step) > stepsMax) {
      this.#steps.shift();
    }
  }

  /**
   * Returns the test for the present state. It stays valid for rows that are read now.
   *
   * A key that a transaction has locked is not hidden, because the transaction may renew it.
   */
  view(): IsOverdue {
    const hasPassed = this.passed();
    const parts = [...this.#options.ledger.parts.values()];
    let locked: ReadonlySet<string> | undefined;
    return (key, dueMs) => {
      if (!hasPassed(key, dueMs)) {
        return false;
      }
      locked ??= new Set(parts.flatMap(({ locks }) => locks.map(({ name }) => name)));
      return locked.size === 0 || !locked.has(latin1Of(key));
    };
  }

  /**
   * Like `view`, whether or not a key is locked.
   *
   * For the keys that another shard is copying, the horizon stands still. That shard would not
   * learn that they are hidden, but it does learn of their removal.
   *
   * A key that is restored without any time left is hidden only when its shard opens. Until then,
   * the restore must be able to count, compare and delete it.
   */
  passed(): IsOverdue {
    const { lifeMs, moveId, movingMs } = this.#row;
    const exported = this.#exported();
    const moving = exported?.id === moveId ? exported.arcs : null;
    const firstMs = this.#options.isRestoring() ? 1 : 0;
    return (key, dueMs) =>
      dueMs <= lifeMs &&
      dueMs >= firstMs &&
      (moving === null || dueMs <= movingMs || !containsKey(moving, key));
  }

  /**
   * Returns the horizon before the first step that `isLater` accepts, or null if that step may have
   * been forgotten. Knows only the steps that this replica has applied.
   */
  before(isLater: (step: HorizonStep) => boolean): number | null {
    const first = this.#steps.findLastIndex((step) => !isLater(step)) + 1;
    const mayBeForgotten = first === 0 && this.#steps.length === stepsMax;
    return mayBeForgotten ? null : (this.#steps[first]?.beforeMs ?? this.lifeMs);
  }

  reload(): void {
    const { store } = this.#options;
    this.#row = store.read(stateTable.expiryClock, horizonRow, rowField.read) ?? firstRow;
    this.#steps = [];
  }

  #exported(): ArcTransfer["move"] | null {
    const transfer = this.#options.transfer();
    return transfer?.stage === "exporting" ? transfer.move : null;
  }
}
