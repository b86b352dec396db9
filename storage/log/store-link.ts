import type { Databases } from "../disk/database.ts";
import { journalKey } from "../disk/keys.ts";
import { putRung, readStateLadder } from "./state-ladder.ts";
import { addChanges, readStateNote } from "./state-note.ts";
import type { StorePosition } from "./store-writer.ts";

/** The result of comparing log and state. The position has the highest numbers of either. */
export interface StoreLink extends StorePosition {
  /** Whether the state has lost batches, or the log has lost turns on which the state relies. */
  readonly isBroken: boolean;
  /** Numbers of all rungs of the state. */
  readonly rungs: readonly number[];
}

/**
 * Checks that log and state belong together. Each records how far the other one was durable, so it
 * is noticed if one is older or empty. If a crash came between the newest turn and its changes of
 * the state, writes these changes.
 *
 * @param lastTurn number of the newest turn in the log, or 0 if there is none
 */
export async function linkStores({ log, state }: Databases, lastTurn: number): Promise<StoreLink> {
  const key = journalKey(lastTurn);
  const note = readStateNote(key, log.getSync(key));
  const { rungs, turn } = await readStateLadder(state);
  const rung = rungs.at(-1) ?? 0;
  const position = {
    turn: Math.max(lastTurn, turn ?? 0),
    stateSequence: Math.max(rung, note?.sequence ?? 0),
  };
  if (note === null || turn === null || rungs.length > 1) {
    return { ...position, rungs, isBroken: true };
  }
  // Only a state that was never written has no rung.
  const isStateBehind = rung < note.sequence || (rungs.length === 0 && lastTurn > 1);
  if (isStateBehind || lastTurn < turn) {
    return { ...position, rungs, isBroken: true };
  }
  if (note.intent.length === 0 || rung > note.sequence) {
    return { ...position, rungs, isBroken: false };
  }
  const batch = state.batch();
  addChanges(batch, note.intent);
  putRung(batch, rung + 1, lastTurn);
  await batch.write(true);
  return { turn: lastTurn, stateSequence: rung + 1, rungs: [rung + 1], isBroken: false };
}
