import { ServiceError } from "../../../server/api/errors.ts";
import { pause } from "../../../server/runtime/timers.ts";
import { type BackupRecord, RecordReader } from "../../../storage/backup/records.ts";
import { Prng } from "../../support/prng.ts";
import { Violation } from "../violation.ts";
import type { Machine, Process } from "./machine.ts";
import type { Oracle } from "./oracle.ts";
import type { Scenario } from "./scenario.ts";
import { text } from "./simulated-door.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface BackupTakerOptions {
  readonly scenario: Scenario;
  readonly time: VirtualTime;
  readonly machines: readonly Machine[];
  readonly oracle: Oracle;
  readonly onError: (error: unknown) => void;
}

/** Average pause between the starts of two backups. */
const everyMs = 250;
/** A leader refuses the backups of further nodes while it keeps the states for this many. */
const coordinatorsMax = 4;

/** Takes backups through random nodes, and compares each complete one with the oracle. */
export class BackupTaker {
  /** Number of complete backups. */
  count = 0;
  readonly #options: BackupTakerOptions;
  readonly #random: Prng;
  readonly #stopping = new AbortController();

  constructor(options: BackupTakerOptions) {
    this.#options = options;
    this.#random = new Prng(options.scenario.seed ^ 0xbac0);
  }

  start(): void {
    const { scenario, time } = this.#options;
    const { signal } = this.#stopping;
    if (scenario.takesBackups && !signal.aborted) {
      this.#take(signal).catch((error: unknown) => this.#failed(error));
      time.after(this.#random.next() * 2 * everyMs, () => this.start());
    }
  }

  /** Cancels the running backups. */
  stop(): void {
    this.#stopping.abort(new ServiceError("backup_failed", "the faults have ended"));
  }

  /** Takes a last backup, which must succeed. */
  async finish(): Promise<true> {
    if (this.#options.scenario.takesBackups) {
      await this.#take(new AbortController().signal);
    }
    return true;
  }

  async #take(signal: AbortSignal): Promise<void> {
    const { machines, oracle } = this.#options;
    const { process } = this.#random.pick(machines.slice(0, coordinatorsMax));
    if (process === null) {
      return;
    }
    await new Promise<void>((resolve) => process.loop.enter("io", resolve));
    const before = oracle.entryCount;
    checkBackup(await this.#read(process, signal), oracle, before);
    this.count += 1;
  }

  /** Some readers are slow, so that faults also happen between two blocks. */
  async #read({ node, loop }: Process, signal: AbortSignal): Promise<BackupRecord[]> {
    const slowMs = this.#random.pick([0, 0, 20, 300]);
    const reader = new RecordReader();
    const records: BackupRecord[] = [];
    for await (const block of node.backups.take(signal)) {
      records.push(...reader.push(block));
      await pause(loop, this.#random.next() * slowMs);
    }
    reader.end();
    return records;
  }

  #failed(error: unknown): void {
    const { scenario, onError } = this.#options;
    const mayBeDamaged = scenario.weights.rot + scenario.weights.diverge > 0;
    if (!(error instanceof ServiceError) || (/cannot read/.test(error.message) && !mayBeDamaged)) {
      onError(error);
    }
  }
}

/**
 * Checks that a backup has exactly the changes up to the index that it names for each shard, and
 * that these were all changes of the cluster at some moment after the backup began.
 *
 * @param before the oracle's `entryCount` when the backup began
 */
function checkBackup(records: readonly BackupRecord[], oracle: Oracle, before: number): void {
  const [begin] = records;
  const expected = new Map<string, string>();
  let lastIn = { rank: before - 1, name: "the last entry before the backup began" };
  let firstOut = { rank: Infinity, name: "" };
  for (const { shard, appliedIndex } of begin?.type === "begin" ? begin.shards : []) {
    for (const [index, changes] of [...(oracle.changes.get(shard) ?? [])].sort(
      ([a], [b]) => a - b,
    )) {
      const entry = { rank: oracle.rankOf(changes), name: `${shard}/${index}` };
      if (index > appliedIndex) {
        firstOut = entry.rank < firstOut.rank ? entry : firstOut;
      } else {
        lastIn = entry.rank > lastIn.rank ? entry : lastIn;
        changes.forEach((change) => expected.set(change.key, change.text));
      }
    }
  }
  if (firstOut.rank <= lastIn.rank) {
    throw new Violation(
      "backups",
      `${firstOut.name} is missing, but not later than ${lastIn.name}`,
    );
  }
  const wanted = new Set([...expected.values()].filter((change) => change.startsWith("put ")));
  for (const record of records.filter((each) => each.type === "key")) {
    const change = `put ${text(record.key)}=${text(record.value)}@${record.modRevision}`;
    if (!wanted.delete(change)) {
      throw new Violation("backups", `has ${change}, not ${expected.get(text(record.key))}`);
    }
  }
  if (wanted.size > 0) {
    throw new Violation("backups", `lacks ${[...wanted].join(", ")}`);
  }
}
