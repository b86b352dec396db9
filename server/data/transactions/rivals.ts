import type { Compare, TransactionCommand } from "../../../storage/commands/commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import type { Timer, Timers } from "../../base/runtime/timers.ts";
import type { TransactionPlan } from "./plan.ts";

/** The keys over which a transaction can conflict with others. */
export interface ContestedKeys {
  /** The keys that the transaction expects to be unchanged. */
  readonly expected: readonly string[];
  /** Those of them that it writes. */
  readonly written: readonly string[];
}

/** A transaction that has key locks, or is about to take them. */
interface Rival {
  readonly written: readonly string[];
  /** Null until another transaction waits for it. */
  wait: { readonly over: PromiseWithResolvers<boolean>; readonly timer: Timer } | null;
}

/** Maximum time for which others wait for one rival. It may hang on a key that they do not need. */
const waitMsMax = 500;

/**
 * Lets the transactions of one node wait, without key locks, for a rival whose commit would make
 * them fail. This only saves work. Safety comes from the key locks.
 */
export class Rivals {
  readonly #timers: Timers;
  readonly #byKey = new Map<string, Rival>();

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /**
   * Returns null if no rival is running. Otherwise resolves to true when one has ended, or to false
   * when it has taken too long. It then no longer counts as a rival.
   */
  wait({ expected }: ContestedKeys): Promise<boolean> | null {
    const rival = expected.map((key) => this.#byKey.get(key)).find((each) => each !== undefined);
    if (rival === undefined) {
      return null;
    }
    rival.wait ??= {
      over: Promise.withResolvers<boolean>(),
      timer: this.#timers.after(waitMsMax, () => this.#remove(rival, false)),
    };
    return rival.wait.over.promise;
  }

  /** Makes a transaction the rival of later ones, until the returned function is called. */
  add({ written }: ContestedKeys): () => void {
    const rival: Rival = { written, wait: null };
    written.forEach((key) => this.#byKey.set(key, rival));
    return () => this.#remove(rival, true);
  }

  #remove(rival: Rival, hasEnded: boolean): void {
    for (const key of rival.written) {
      if (this.#byKey.get(key) === rival) {
        this.#byKey.delete(key);
      }
    }
    rival.wait?.timer.cancel();
    rival.wait?.over.resolve(hasEnded);
  }
}

/** Returns the contested keys. A transaction that writes after a failed comparison has none. */
export function contestedKeysOf({ home, others, writesOnFailure }: TransactionPlan): ContestedKeys {
  if (writesOnFailure) {
    return { expected: [], written: [] };
  }
  const commands = [home, ...others].map(({ command }) => command);
  const expected = new Set(commands.flatMap(expectedKeysOf).map((key) => latin1Of(key)));
  const written = commands
    .flatMap(({ success }) => success)
    .filter(({ type }) => type !== "get")
    .map(({ key }) => latin1Of(key));
  return { expected: [...expected], written: written.filter((key) => expected.has(key)) };
}

function expectedKeysOf({ compares, success }: TransactionCommand): readonly Uint8Array[] {
  const conditional = success.filter(
    (each) => each.type !== "get" && each.condition !== null && each.condition.type !== "present",
  );
  return [...compares.filter(isBrokenByWrite), ...conditional].map(({ key }) => key);
}

/** Rivals with another comparison, such as "the stock is above 0", can all commit. */
function isBrokenByWrite({ target, operator, operand }: Compare): boolean {
  const outlastsWrites = (target === "exists" || target === "create_revision") && operand !== 0;
  return operator === "equal" && !outlastsWrites;
}
