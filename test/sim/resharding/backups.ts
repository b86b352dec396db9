import { type BackupRecord, RecordReader } from "../../../storage/backup/records.ts";
import type { Asking } from "../node/asking.ts";
import { text } from "../node/simulated-door.ts";
import type { VirtualTime } from "../node/virtual-time.ts";
import { type Clients, places } from "../transactions/clients.ts";
import { listOf } from "../transactions/requests.ts";
import { check } from "../violation.ts";
import type { Chronicle } from "./chronicle.ts";

/** Takes backups through random nodes, and checks them when all transactions have ended. */
export class Backups {
  readonly #time: VirtualTime;
  readonly #asking: Asking;
  readonly #taken: { readonly sinceMs: number; readonly records: readonly BackupRecord[] }[] = [];

  constructor(time: VirtualTime, asking: Asking) {
    this.#time = time;
    this.#asking = asking;
  }

  /** Resolves to null if the backup fails. */
  async take(): Promise<true | null> {
    const [asking, sinceMs] = [this.#asking, this.#time.now];
    const ending = await asking.ask(asking.pickMachine(), false, async (node, _context, gone) => {
      const [reader, records] = [new RecordReader(), new Array<BackupRecord>()];
      try {
        for await (const block of node.backups.take(gone)) {
          records.push(...reader.push(block));
        }
      } catch (error) {
        if (gone.aborted) {
          return null;
        }
        throw error;
      }
      reader.end();
      return records;
    });
    if (ending.type !== "done" || ending.value === null) {
      return null;
    }
    this.#taken.push({ sinceMs, records: ending.value });
    return true;
  }

  check(chronicle: Chronicle, { history }: Clients): void {
    for (const { sinceMs, records } of this.#taken) {
      const keys = records.filter((record) => record.type === "key");
      chronicle.checkRange("backups", "", keys, sinceMs);
      const lists = new Map(keys.map((record) => [text(record.key), listOf(record)]));
      const found = places.filter((key) => lists.has(key));
      check(found.length === 1, "backups are whole", () => `the places are [${found.join()}]`);
      for (const { name, steps } of history) {
        const parts = steps.flatMap((step) =>
          step.type === "append" ? [lists.get(step.key)?.includes(step.element) ?? false] : [],
        );
        check(new Set(parts).size < 2, "backups are whole", () => `${name} is torn`);
      }
    }
  }
}
