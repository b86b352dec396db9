import { hasFeature } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { isActive, type Job } from "../../cluster/sharding/jobs.ts";
import type { NodeId } from "../../cluster/types.ts";
import type { MapCommand, MetaOutcome } from "../../storage/commands/meta-commands.ts";
import { LastingFailures } from "../runtime/lasting-failures.ts";
import type { Log } from "../runtime/log.ts";
import { BrokenReplicas } from "./broken-replicas.ts";
import type { NodeReport } from "./node-report.ts";
import type { Silence } from "./silence.ts";
import { type JobCommand, nextStep } from "./steps.ts";
import { Survey } from "./survey.ts";

/** The dependencies of the mover. */
export interface MoverOptions {
  readonly log: Log;
  readonly clock: () => number;
  readonly map: () => ClusterMap | null;
  readonly jobs: () => readonly Job[];
  /** Returns whether this node leads the meta shard. */
  readonly leadsMeta: () => boolean;
  /** Returns for how long other nodes have been silent. */
  readonly silence: Silence;
  /** Asks all nodes for their groups. Nodes that do not answer in time are missing. */
  readonly ask: () => Promise<ReadonlyMap<NodeId, NodeReport>>;
  readonly isConnected: (id: NodeId) => boolean;
  readonly propose: (command: MapCommand) => Promise<MetaOutcome>;
  /** Time without a connection to a node after which its replicas are replaced. */
  readonly replaceAfterMs: number;
}

/** Interval between two steps while jobs progress. */
const stepEveryMs = 200;
/** Maximum interval while jobs only wait, for example until an operator adds a node. */
const pauseMaxMs = 2000;
/**
 * A broken replica on a healthy node moves to another node after `brokenFactor` times
 * `replaceAfterMs`. This time is long, so that an operator can remove the cause, such as a full
 * disk.
 */
const brokenFactor = 12;
/** Time without a connection to a node after which a move uses another node instead. */
const patienceMaxMs = 60_000;
/** Time without a move that begins or ends after which a job also names brief obstacles. */
const slowMs = 3000;

/**
 * Carries out the jobs. It runs on every node, and works only on the leader of the meta shard. It
 * stores each step in the meta shard and keeps nothing else, so the next leader continues. A former
 * leader may still send a step of its own. That step is refused, because the state of the job has
 * changed.
 */
export class Mover {
  readonly #options: MoverOptions;
  readonly #refusals: LastingFailures;
  readonly #broken: BrokenReplicas;
  #isBusy = false;
  #nextMs = 0;
  /** Number of consecutive steps that had nothing to do. */
  #idleSteps = 0;
  /** Time of the next survey while there is no other work. */
  #surveyMs = 0;
  /** The states of the moves of each active job, and the time since which they are unchanged. */
  #stages: ReadonlyMap<number, { readonly states: string; readonly sinceMs: number }> = new Map();

  constructor(options: MoverOptions) {
    this.#options = options;
    this.#refusals = new LastingFailures(options);
    const patienceMs = brokenFactor * options.replaceAfterMs;
    this.#broken = new BrokenReplicas({ ...options, patienceMs });
  }

  /** Makes the next step of a job, if one is due. Call this periodically. */
  check(): void {
    const { clock, leadsMeta, log } = this.#options;
    if (!leadsMeta()) {
      this.#broken.clear();
      this.#stages = new Map();
    }
    if (this.#isBusy || clock() < this.#nextMs || !leadsMeta() || !this.#hasWork()) {
      return;
    }
    this.#isBusy = true;
    this.#step()
      .then((hasProgressed) => (this.#idleSteps = hasProgressed ? 0 : this.#idleSteps + 1))
      .catch((error: unknown) =>
        log.debug({ error }, "could not make the next step of a job; will try again"),
      )
      .finally(() => {
        this.#isBusy = false;
        this.#nextMs = clock() + Math.min(pauseMaxMs, stepEveryMs * (1 + this.#idleSteps));
      });
  }

  #hasWork(): boolean {
    const { clock, map, jobs, silence } = this.#options;
    const current = map();
    return (
      current !== null &&
      hasFeature(current.featureLevel, "jobs") &&
      (jobs().some(isActive) || silence.hasNews(current, jobs()) || clock() >= this.#surveyMs)
    );
  }

  /** Makes one step. Resolves to whether there was something to do. */
  async #step(): Promise<boolean> {
    const { ask, map, jobs, silence, propose, replaceAfterMs, clock } = this.#options;
    this.#surveyMs = clock() + replaceAfterMs;
    const reports = await ask();
    const current = map();
    if (current === null) {
      return false;
    }
    const survey = new Survey(current, reports);
    this.#noteStages(jobs());
    const command =
      silence.nextChange(current, jobs(), survey) ??
      this.#broken.nextChange(current, jobs(), survey) ??
      nextStep({
        map: current,
        jobs: jobs(),
        survey,
        silentMs: (id) => silence.ofNode(id),
        patienceMs: Math.min(patienceMaxMs, replaceAfterMs),
        isLost: (shard, id) => this.#broken.isLost(shard, id),
        isSlow: ({ id }) => clock() - (this.#stages.get(id)?.sinceMs ?? Infinity) > slowMs,
      });
    if (command === null) {
      return false;
    }
    const outcome = await propose(command);
    if (outcome.type === "refused") {
      const { reason } = outcome;
      this.#refusals.failed("step", { reason }, "the meta shard refused the next step of a job");
    } else if (outcome.type === "changed" && command.type === "job") {
      this.#refusals.succeeded("step");
      this.#report(command);
    }
    return true;
  }

  #noteStages(jobs: readonly Job[]): void {
    const nowMs = this.#options.clock();
    this.#stages = new Map(
      jobs.filter(isActive).map(({ id, moves }) => {
        const states = moves.map(({ state }) => state).join();
        const before = this.#stages.get(id);
        return [id, before?.states === states ? before : { states, sinceMs: nowMs }];
      }),
    );
  }

  #report({ job }: JobCommand): void {
    const { id, kind, node, state, waiting, moves } = job;
    const done = moves.filter((move) => move.state === "done").length;
    const fields = { job: id, kind, of: node, state, waiting, moves: moves.length, done };
    this.#options.log[isActive(job) ? "debug" : "info"](fields, "a job has progressed");
  }
}
