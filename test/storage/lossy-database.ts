import type { Database } from "../../storage/disk/database.ts";
import { recordKind } from "../../storage/disk/keys.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "./memory-database.ts";
import { Actor } from "./actor.ts";
import type { Turn } from "./workload.ts";

/**
 * Creates databases without the writes of chosen turns, as after damage to LevelDB's log. Turns are
 * counted from 0. Turn 0 is the recovery.
 */
export class LossyDatabase {
  readonly #isLost: (turn: number) => boolean;

  constructor(isLost: (turn: number) => boolean) {
    this.#isLost = isLost;
  }

  /**
   * Writes the turns to two databases, but leaves out the lost turns in the second database.
   * Returns the second database.
   */
  async run(turns: readonly Turn[]): Promise<Database> {
    const sound = new MemoryDatabase();
    const lossy = new MemoryDatabase();
    let count = 0;
    let isStaging = false;
    let isLost = false;
    const both: Database = {
      getSync: (key, snapshot) => sound.getSync(key, snapshot),
      iterate: (range, options) => sound.iterate(range, options),
      sizeOf: (range) => sound.sizeOf(range),
      failure: null,
      close: async () => undefined,
      // Ignore background deletions in both databases, because they do not belong to a turn. The
      // data that remains does no harm.
      clear: async () => undefined,
      batch: () => {
        const kept = sound.batch();
        const doubtful = lossy.batch();
        let hasTurn = false;
        return {
          put: (key, value) => {
            hasTurn ||= key[0] === recordKind.journal;
            [kept, doubtful].forEach((each) => each.put(key, value));
          },
          del: (key) => [kept, doubtful].forEach((each) => each.del(key)),
          get size(): number {
            return kept.size;
          },
          write: async (sync) => {
            await kept.write(sync);
            // A turn begins with its record. Its changes of the state are lost with it.
            isLost = hasTurn ? this.#isLost(count++) : isLost;
            if (isStaging || !isLost) {
              await doubtful.write(sync);
            }
          },
        };
      },
    };
    const store = new DatabaseLogStore(both, null);
    await store.recover();
    const actor = new Actor(both, store, (phase) => (isStaging = phase === "staging"));
    for (const turn of turns) {
      await actor.run(turn);
    }
    return lossy;
  }
}
