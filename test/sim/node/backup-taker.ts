import assert from "node:assert/strict";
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
    const { machines, oracle, time } = this.#options;
    const machine = this.#random.pick(machines.slice(0, coordinatorsMax));
    const { process } = machine;
    if (process === null) {
      return;
    }
    this.#depose(machine);
    await new Promise<void>((resolve) => process.loop.enter("io", resolve));
    const startedMs = time.now;
    this.#disturb(machine);
    checkBackup(await this.#read(process, signal), oracle, startedMs);
    this.count += 1;
  }

  /** Sometimes lets the request wait at a stalled node until others have taken over its shards. */
  #depose(machine: Machine): void {
    const { scenario, time } = this.#options;
    const { weights, tickMs, electionTicks, electionJitterTicks } = scenario;
    const mayStall = weights.stallLeader > 0 && !this.#stopping.signal.aborted;
    if (mayStall && this.#random.chance(0.05) && machine.process?.loop.isPaused === false) {
      machine.pause();
      time.after(2 * tickMs * (electionTicks + electionJitterTicks), () => machine.resume("io"));
    }
  }

  /**
   * Sometimes pauses the coordinator in the middle of its cut, for longer than the leaders hold
   * back writes. Random pauses rarely hit these milliseconds.
   */
  #disturb(machine: Machine): void {
    const { scenario, time } = this.#options;
    const { weights, network } = scenario;
    if (weights.pause + weights.pauseLeader > 0 && this.#random.chance(0.15)) {
      time.after(this.#random.next() * 2 * network.delayMs, () => {
        if (!this.#stopping.signal.aborted && machine.process?.loop.isPaused === false) {
          machine.pause();
          time.after(100 + this.#random.next() * 100, () => machine.resume());
        }
      });
    }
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
 * Checks that a backup has exactly the changes that some node had applied at one moment. The moment
 * must lie after the backup has started, and in the millisecond that the backup names.
 */
function checkBackup(records: readonly BackupRecord[], oracle: Oracle, startedMs: number): void {
  const [begin] = records;
  assert.ok(begin?.type === "begin");
  const expected = new Map<string, string>();
  let from = { ms: Math.max(startedMs, begin.takenAtMs), why: "its start or its time" };
  let until = { ms: begin.takenAtMs + 1, why: "its time" };
  for (const [shard, known] of oracle.changes) {
    const appliedIndex = begin.shards.find((cut) => cut.shard === shard)?.appliedIndex ?? 0;
    const entries = [...known].sort(([a], [b]) => a - b);
    for (const [index, changes] of entries) {
      const entry = { ms: oracle.appliedAtMs.get(changes) ?? NaN, why: `entry ${shard}/${index}` };
      if (index > appliedIndex) {
        until = entry.ms < until.ms ? entry : until;
      } else {
        from = entry.ms > from.ms ? entry : from;
        changes.forEach((change) => expected.set(change.key, change.text));
      }
    }
  }
  if (until.ms < from.ms) {
    const detail = `after ${from.ms} by ${from.why}, but before ${until.ms} by ${until.why}`;
    throw new Violation("backups", `the moment is ${detail}`);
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
