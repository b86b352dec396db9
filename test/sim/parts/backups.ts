import { ServiceError } from "../../../server/base/api/errors.ts";
import { pause } from "../../../server/base/runtime/timers.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { Prng } from "../../support/prng.ts";
import { checkBackup, readBackup } from "../engine/closing.ts";
import type { Generation } from "../engine/generation.ts";
import type { Part } from "../engine/part.ts";
import { meetings, type Stage } from "../engine/stage.ts";
import type { Machine } from "../node/machine.ts";
import { isOfTransactions } from "./transactions.ts";

/** Average pause between the starts of two backups. */
const everyMs = 250;
/** A leader refuses the backups of further nodes while it keeps the states for this many. */
const coordinatorsMax = 4;

/** Takes backups through random nodes, and compares each complete one with the chronicle. */
export class Backups implements Part {
  readonly #stage: Stage;
  readonly #random: Prng;
  readonly #stopping = new AbortController();
  readonly #taken: {
    readonly records: readonly BackupRecord[];
    readonly startedMs: number;
    readonly generation: Generation;
  }[] = [];

  constructor(stage: Stage) {
    this.#stage = stage;
    this.#random = new Prng(stage.scenario.seed ^ 0xbac0);
  }

  disturb(): void {
    if (!this.#stopping.signal.aborted) {
      this.#take().catch((error: unknown) => this.#failed(error));
      this.#stage.time.after(this.#random.next() * 2 * everyMs, () => this.disturb());
    }
  }

  stop(): void {
    this.#stopping.abort(new ServiceError("backup_failed", "the faults have ended"));
  }

  check(): void {
    for (const { records, startedMs, generation } of this.#taken) {
      // A backup has the writes of a decision, which no shard applies if the decision is lost.
      const isJudged = (key: string): boolean => !(generation.hasLoss && isOfTransactions(key));
      checkBackup(this.#stage, records, startedMs, isJudged);
    }
  }

  async #take(): Promise<void> {
    const { machines, time, coverage, count } = this.#stage;
    const machine = this.#random.pick(machines.slice(0, coordinatorsMax));
    const { process } = machine;
    if (process === null) {
      return;
    }
    this.#depose(machine);
    await new Promise<void>((resolve) => process.loop.enter("io", resolve));
    const [startedMs, { generation }] = [time.now, this.#stage];
    this.#disturb(machine);
    // Some readers are slow, so that faults also happen between two blocks.
    const slowMs = this.#random.pick([0, 0, 20, 300]);
    const between = () => pause(process.loop, this.#random.next() * slowMs);
    const records = await readBackup(process.node, this.#stopping.signal, between).catch(
      (error: unknown) => {
        if (error instanceof ServiceError && meetings.test(error.code)) {
          coverage.add("backups", startedMs, time.now);
        }
        throw error;
      },
    );
    if (machines.includes(machine)) {
      count("backups", "ok");
      coverage.add("backups", startedMs, time.now);
      this.#taken.push({ records, startedMs, generation });
    }
  }

  /** Sometimes lets the request wait at a stalled node until others have taken over its shards. */
  #depose(machine: Machine): void {
    const { scenario, time } = this.#stage;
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
    const { scenario, time } = this.#stage;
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

  #failed(error: unknown): void {
    const { fail, count, lossMs } = this.#stage;
    if (
      !(error instanceof ServiceError) ||
      this.#blamesIntactNode(error) ||
      (error.code === "value_incomplete" && lossMs < 0)
    ) {
      return fail(error, "backups");
    }
    count("backups", error.code);
  }

  /** A backup that is the first to meet damage fails, and asks for another attempt. */
  #blamesIntactNode({ code, message }: ServiceError): boolean {
    const { scenario, machines, outcasts } = this.#stage;
    const node = /^(\S+) cannot read/.exec(message)?.[1];
    if (node === undefined || scenario.weights.rot + scenario.weights.diverge > 0) {
      return false;
    }
    const isFlipped = [...machines, ...outcasts].some((it) => it.id === node && it.disk.hasRotted);
    return !isFlipped || code !== "backup_failed";
  }
}
