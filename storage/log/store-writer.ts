import { assert } from "../../cluster/assert.ts";
import type { DatabaseBatch, Databases } from "../disk/database.ts";
import { journalKey } from "../disk/keys.ts";
import { encodeJournalRecord, type TurnChanges } from "./journal.ts";
import type { JournalIndex } from "./journal-index.ts";
import type { WrittenTurn } from "./database-long-log.ts";
import { putRung } from "./state-ladder.ts";
import { addChanges, encodeStateNote, type StateChange } from "./state-note.ts";

/** The numbers of the newest durable writes of both databases. */
export interface StorePosition {
  readonly turn: number;
  readonly stateSequence: number;
}

/**
 * Writes turns to the log and batches to the state, in an order that survives a crash at any
 * moment. One turn and one batch of the state can be in flight together.
 *
 * Every write is synced. LevelDB does not sync a full log file when it starts the next one. So a
 * power failure could lose an unsynced batch at the end of one file, while later batches survive.
 */
export class StoreWriter {
  /** Called when a turn has become durable. */
  onTurn: (turn: WrittenTurn) => void = () => {};
  readonly #databases: Databases;
  readonly #journal: JournalIndex;
  #turn: number;
  /** Number of the newest durable batch of the state. */
  #stateSequence: number;
  #turnInFlight: Promise<void> | null = null;
  #stateInFlight: Promise<void> | null = null;

  constructor(databases: Databases, journal: JournalIndex, position: StorePosition) {
    this.#databases = databases;
    this.#journal = journal;
    this.#turn = position.turn;
    this.#stateSequence = position.stateSequence;
  }

  /** Number of the newest durable turn. */
  get turn(): number {
    return this.#turn;
  }

  /**
   * Writes a turn. The changes in `intent` take effect in the state together with the turn, or not
   * at all. Resolves when both are durable.
   */
  async writeTurn(changes: TurnChanges, intent: readonly StateChange[]): Promise<void> {
    assert(this.#turnInFlight === null, "two turns are never in flight together");
    this.#turnInFlight =
      intent.length === 0 ? this.#appendTurn(changes, intent) : this.#writeBoth(changes, intent);
    try {
      await this.#turnInFlight;
    } finally {
      this.#turnInFlight = null;
    }
  }

  /** Writes a batch of the state, after the turn in flight. That turn may have its entries. */
  async writeState(batch: DatabaseBatch): Promise<void> {
    assert(this.#stateInFlight === null, "two batches of the state are never in flight together");
    this.#stateInFlight = this.#appendStateAfter(this.#turnInFlight, batch);
    try {
      await this.#stateInFlight;
    } finally {
      this.#stateInFlight = null;
    }
  }

  async #appendStateAfter(turn: Promise<void> | null, batch: DatabaseBatch): Promise<void> {
    await turn;
    await this.#appendState(batch);
  }

  async #writeBoth(changes: TurnChanges, intent: readonly StateChange[]): Promise<void> {
    // The batch in flight may have older records of the same replicas.
    await this.#stateInFlight;
    await this.#appendTurn(changes, intent);
    const batch = this.#databases.state.batch();
    addChanges(batch, intent);
    await this.#appendState(batch);
  }

  async #appendTurn(changes: TurnChanges, intent: readonly StateChange[]): Promise<void> {
    this.#checkUsable();
    const turn = this.#turn + 1;
    const key = journalKey(turn);
    const firstNeeded = this.#journal.firstNeeded ?? turn;
    const note = encodeStateNote({ sequence: this.#stateSequence, intent, firstNeeded });
    const large = { bytesMin: this.#databases.log.partBytesMin ?? Infinity, parts: [] };
    const record = encodeJournalRecord(key, changes, note, large);
    const turnBatch = this.#databases.log.batch();
    turnBatch.put(key, record, large.parts);
    const bytes = record.length;
    this.#journal.add(turn, bytes, changes);
    await turnBatch.write(true);
    this.#turn = turn;
    this.onTurn({ turn, bytes, changes, firstNeeded });
  }

  async #appendState(stateBatch: DatabaseBatch): Promise<void> {
    this.#checkUsable();
    putRung(stateBatch, this.#stateSequence + 1, this.#turn);
    await stateBatch.write(true);
    this.#stateSequence += 1;
  }

  /** After a failure of either database, neither is written. */
  #checkUsable(): void {
    const failure = this.#databases.log.failure ?? this.#databases.state.failure;
    if (failure !== null) {
      throw failure;
    }
  }
}
