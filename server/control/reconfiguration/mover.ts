import {
  isActive,
  isRingChange,
  type Reconfiguration,
} from "../../../cluster/sharding/reconfiguration.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { MetaOutcome } from "../../../storage/commands/meta-commands.ts";
import { LastingFailures } from "../../base/runtime/lasting-failures.ts";
import type { Timer } from "../../base/runtime/timers.ts";
import type { Alignment } from "./arcs/alignment.ts";
import { BrokenReplicas } from "./broken-replicas.ts";
import { type LeaderLoopOptions, BackgroundLoop } from "./replicas/background-loop.ts";
import { ArcRunner, type ArcRunnerOptions } from "./shards/arc-runner.ts";
import { ShardSteps } from "./shards/shard-steps.ts";
import type { DeadNodeDetector } from "./dead-nodes.ts";
import { type ReconfigurationCommand, nextStep, type StepInputs } from "./replicas/move-steps.ts";
import { GroupReports } from "./replicas/group-reports.ts";

interface MoverOptions extends LeaderLoopOptions, Pick<ArcRunnerOptions, "runArcMove"> {
  readonly alignment: Alignment;
  readonly reconfigurations: () => readonly Reconfiguration[];
  /** Tells for how long other nodes have been silent. */
  readonly deadNodes: DeadNodeDetector;
  readonly isConnected: (id: NodeId) => boolean;
  /** Time without a connection to a node after which its replicas are replaced. */
  readonly replaceAfterMs: number;
}

/** Interval between two steps while reconfigurations progress. */
const stepEveryMs = 200;
/**
 * First pause of a reconfiguration that changes the ring, when it has nothing to do. Its steps are
 * short and many, so they follow each other at once.
 */
const ringPauseMs = 10;
/** Maximum interval while reconfigurations only wait, for example until an operator adds a node. */
const pauseMaxMs = 2000;
/**
 * A broken replica on a healthy node moves to another node after `brokenFactor` times
 * `replaceAfterMs`. This time is long, so that an operator can remove the cause, such as a full
 * disk.
 */
const brokenFactor = 12;
/** Time without a connection to a node after which a move uses another node instead. */
const patienceMaxMs = 60_000;
/** Brief obstacles are reported, too, if no move has begun or ended for this time. */
const slowMs = 3000;

/**
 * Carries out reconfigurations. It runs on every node, but works only on the leader of the meta
 * shard. It stores each step there and keeps nothing else, so the next leader continues. A late
 * step of a former leader is refused, because the stored state has changed.
 */
export class Mover {
  readonly #options: MoverOptions;
  readonly #loop: BackgroundLoop;
  readonly #refusals: LastingFailures;
  readonly #broken: BrokenReplicas;
  readonly #runner: ArcRunner;
  readonly #shards: ShardSteps;
  #timer: Timer | null = null;
  #isStopped = false;
  /** Whether an arc move has ended since the present step began. */
  #hasNews = false;
  /** Number of consecutive steps that had nothing to do. */
  #idleSteps = 0;
  /** Time at which the nodes are asked for reports again, if there is no other work. */
  #nextReportsMs = 0;
  /** By reconfiguration: the states of its moves, and since when they are unchanged. */
  #stages: ReadonlyMap<number, { readonly states: string; readonly sinceMs: number }> = new Map();

  constructor(options: MoverOptions) {
    this.#options = options;
    this.#loop = new BackgroundLoop(options, "make the next step of a job");
    this.#refusals = new LastingFailures(options);
    const patienceMs = brokenFactor * options.replaceAfterMs;
    this.#broken = new BrokenReplicas({ ...options, patienceMs });
    this.#runner = new ArcRunner(options, () => this.wake());
    this.#shards = new ShardSteps(options, this.#runner);
  }

  /** Makes the next step without a pause. */
  wake(): void {
    this.#hasNews = true;
    this.#idleSteps = 0;
    this.#pause(0);
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#runner.stop();
  }

  /** Makes the next step of a reconfiguration, if one is due. Call this periodically. */
  check(): void {
    if (!this.#options.leadsMeta() || this.#isStopped) {
      this.#broken.clear();
      this.#shards.follow(this.#options.map());
      this.#runner.stop();
      this.#stages = new Map();
      return;
    }
    this.#options.alignment.ensureStarted();
    this.#runner.follow();
    if (!this.#loop.isDue || !this.#hasWork()) {
      return;
    }
    this.#hasNews = false;
    let [hasChanged, isFailed] = [false, true];
    const round = (): Promise<void> =>
      this.#step().then((outcome) => {
        hasChanged = outcome?.type === "changed";
        this.#idleSteps = outcome === null ? this.#idleSteps + 1 : 0;
        isFailed = outcome?.type === "refused";
      });
    this.#loop.run(round, () => this.#planNext(hasChanged, isFailed));
  }

  #planNext(hasChanged: boolean, isFailed: boolean): void {
    const { clock, reconfigurations } = this.#options;
    const usualMs = Math.min(pauseMaxMs, stepEveryMs * (1 + this.#idleSteps));
    if (isFailed || !reconfigurations().filter(isActive).some(isRingChange)) {
      this.#loop.nextMs = clock() + usualMs;
    } else if (hasChanged || this.#hasNews) {
      this.#pause(0);
    } else {
      const ringMs = Math.min(usualMs, ringPauseMs * 2 ** this.#idleSteps);
      this.#pause(this.#runner.isBusy ? stepEveryMs : ringMs);
    }
  }

  /** Makes the next step after this time, without waiting for a tick. */
  #pause(delayMs: number): void {
    this.#timer?.cancel();
    this.#loop.nextMs = this.#options.clock() + delayMs;
    if (!this.#isStopped) {
      this.#timer = this.#options.timers.after(delayMs, () => {
        this.#loop.nextMs = 0;
        this.check();
      });
    }
  }

  #hasWork(): boolean {
    const { clock, map, reconfigurations, deadNodes } = this.#options;
    const current = map();
    return (
      current !== null &&
      (reconfigurations().some(isActive) ||
        deadNodes.hasNews(current, reconfigurations()) ||
        this.#shards.hasNews(current, reconfigurations()) ||
        clock() >= this.#nextReportsMs)
    );
  }

  /** Makes one step. Resolves to the answer of the meta shard, or null if nothing was due. */
  async #step(): Promise<MetaOutcome | null> {
    const { ask, map, reconfigurations, deadNodes, propose, replaceAfterMs, clock } = this.#options;
    this.#nextReportsMs = clock() + replaceAfterMs;
    const byNode = await ask();
    const current = map();
    if (current === null) {
      return null;
    }
    const reports = new GroupReports(current, byNode);
    this.#noteStages(reconfigurations());
    const inputs: StepInputs = {
      map: current,
      reconfigurations: reconfigurations(),
      reports,
      silentMs: (id) => deadNodes.ofNode(id),
      patienceMs: Math.min(patienceMaxMs, replaceAfterMs),
      isLost: (shard, id) => this.#broken.isLost(shard, id),
      isSlow: ({ id }) => clock() - (this.#stages.get(id)?.sinceMs ?? Infinity) > slowMs,
    };
    const command =
      deadNodes.nextChange(current, reconfigurations(), reports) ??
      this.#broken.nextChange(current, reconfigurations(), reports) ??
      nextStep(inputs) ??
      (await this.#shards.next(inputs));
    if (command === null) {
      return null;
    }
    const outcome = await propose(command);
    if (outcome.type === "refused") {
      const { reason } = outcome;
      this.#refusals.failed("step", { reason }, "the meta shard refused the next step of a job");
    } else if (outcome.type === "changed" && command.type === "job") {
      this.#refusals.succeeded("step");
      this.#report(command);
    }
    return outcome;
  }

  #noteStages(reconfigurations: readonly Reconfiguration[]): void {
    const nowMs = this.#options.clock();
    this.#stages = new Map(
      reconfigurations.filter(isActive).map(({ id, moves, ring }) => {
        const own = [ring?.shards.at(-1), ring?.attempt?.move.id];
        const states = [...moves.map(({ state }) => state), ...own].join();
        const before = this.#stages.get(id);
        return [id, before?.states === states ? before : { states, sinceMs: nowMs }];
      }),
    );
  }

  #report({ job: reconfiguration }: ReconfigurationCommand): void {
    const { id, kind, node, state, waiting, moves } = reconfiguration;
    const done = moves.filter((move) => move.state === "done").length;
    const fields = { job: id, kind, of: node, state, waiting, moves: moves.length, done };
    this.#options.log[isActive(reconfiguration) ? "debug" : "info"](fields, "a job has progressed");
  }
}
