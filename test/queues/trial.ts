import { type ChildProcess, spawn } from "node:child_process";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { type Answer, Client, documentOf, type Request } from "../support/client.ts";
import { limits } from "../support/limits.ts";
import { random } from "../support/seed.ts";

/** Prefix of the keys of jobs. All jobs are on one shard, so that their order is strict. */
export const jobPrefix = "{q}job/";
/** Prefix of the keys that count how often a job was finished by a transaction. */
export const countPrefix = "{q}count/";
/** Time for which a worker claims a job. */
export const claimMs = 2000;

/** Sent by a worker when a node has answered the request that finishes a job. */
export interface WorkerReport {
  readonly job: number;
  /** 200 if the job is finished, 412 if the worker was too late. */
  readonly status: number;
}

/** Settings of a trial. */
export interface TrialOptions {
  readonly workers: number;
  readonly jobs: number;
  /** Number of nodes and workers to kill. The kills are spread evenly over the work. */
  readonly nodeKills: number;
  readonly workerKills: number;
  /** Maximum time without a finished job. */
  readonly patienceMs: number;
  /** Called with the number of finished jobs, every few seconds. */
  readonly onProgress?: (finished: number) => void;
}

/** The result of a trial. */
export interface TrialResult {
  readonly seconds: number;
  readonly killedNodes: number;
  readonly killedWorkers: number;
  /** Number of requests that came too late, after their job had returned to the queue. */
  readonly late: number;
  /** Descriptions of all jobs that were lost, or finished more than once. */
  readonly wrong: readonly string[];
}

const workerFile = fileURLToPath(new URL("worker.ts", import.meta.url));
const progressMs = 5000;
const jobsPerBatch = 128;

/**
 * Repeats a request until a node answers with a status below 500, each time through another node.
 * The request must have the same effect if it is executed twice.
 */
export async function sendAnywhere(
  client: Client,
  path: string,
  request: Request,
): Promise<Answer> {
  const deadline = performance.now() + limits.jobMs;
  for (let node = Math.floor(random() * client.urls.length); ; node++) {
    const signal = AbortSignal.timeout(limits.stepMs);
    const answer = await client.send(node, path, { ...request, signal }).catch(() => null);
    if (answer !== null && answer.status < 500) {
      return answer;
    }
    if (performance.now() > deadline) {
      throw new Error(`${path} is not answered: ${answer?.status} ${answer?.text}`);
    }
    await delay(20);
  }
}

/** Lets workers empty a queue, while nodes and workers are killed. The cluster must be ready. */
export async function runTrial(cluster: LocalCluster, options: TrialOptions): Promise<TrialResult> {
  const trial = new Trial(cluster, options);
  return trial.run();
}

class Trial {
  readonly #cluster: LocalCluster;
  readonly #options: TrialOptions;
  readonly #client: Client;
  readonly #workers: ChildProcess[] = [];
  /** Number of confirmed deletions of each job that is not finished by a transaction. */
  readonly #confirmed = new Map<number, number>();
  readonly #over = new AbortController();
  #late = 0;
  #finished = 0;
  #lastReportMs = performance.now();
  #killedNodes = 0;
  #killedWorkers = 0;

  constructor(cluster: LocalCluster, options: TrialOptions) {
    this.#cluster = cluster;
    this.#options = options;
    this.#client = new Client(cluster.nodes.map(({ url }) => url));
  }

  async run(): Promise<TrialResult> {
    const startedMs = performance.now();
    const telling = setInterval(() => this.#options.onProgress?.(this.#finished), progressMs);
    const adding = this.#addJobs();
    for (let at = 0; at < this.#options.workers; at++) {
      this.#startWorker(at);
    }
    const killing = Promise.all([this.#killNodes(), this.#killWorkers()]);
    try {
      await adding;
      await this.#emptied();
    } finally {
      this.#over.abort();
      clearInterval(telling);
      await killing;
      this.#workers.forEach((worker) => worker.kill("SIGKILL"));
    }
    return {
      seconds: (performance.now() - startedMs) / 1000,
      killedNodes: this.#killedNodes,
      killedWorkers: this.#killedWorkers,
      late: this.#late,
      wrong: await this.#wrong(),
    };
  }

  async #addJobs(): Promise<void> {
    const { jobs } = this.#options;
    for (let first = 0; first < jobs; first += jobsPerBatch) {
      const operations = Array.from({ length: Math.min(jobsPerBatch, jobs - first) }, (_, at) => {
        const key = `${jobPrefix}${String(first + at).padStart(8, "0")}`;
        // Without the condition, a repeated request could bring back a finished job.
        return { op: "put", key, value: "work", if_none_match: "*" };
      });
      const headers = { "Idempotency-Key": `add-${first}` };
      const request = { method: "POST", headers, json: { operations } };
      for (let isDone = false; !isDone;) {
        const answer = await sendAnywhere(this.#client, "/v1/batch", request);
        if (answer.status !== 200) {
          throw new Error(`a batch of jobs was answered ${answer.status}: ${answer.text}`);
        }
        const { results } = documentOf(answer) as { results: { status: number }[] };
        isDone = results.every(({ status }) => status < 500);
      }
    }
  }

  #startWorker(at: number): void {
    const urls = this.#cluster.nodes.map(({ url }) => url).join();
    const worker = spawn(process.execPath, [workerFile, `worker-${at}`, urls], {
      stdio: ["ignore", "inherit", "inherit", "ipc"],
    });
    worker.on("message", (report) => this.#reported(report as WorkerReport));
    this.#workers[at] = worker;
  }

  #reported({ job, status }: WorkerReport): void {
    this.#lastReportMs = performance.now();
    if (status !== 200) {
      this.#late += 1;
      return;
    }
    this.#finished += 1;
    if (job % 2 === 0) {
      this.#confirmed.set(job, (this.#confirmed.get(job) ?? 0) + 1);
    }
  }

  /** Kills one node after the other. A node is ready again before the next one is killed. */
  async #killNodes(): Promise<void> {
    const { nodes } = this.#cluster;
    for (let turn = 0; await this.#isDue(turn, this.#options.nodeKills); turn++) {
      const id = nodes[turn % nodes.length]?.id ?? "";
      await this.#cluster.kill(id);
      this.#killedNodes += 1;
      await delay(random() * 1000);
      await this.#cluster.restart(id);
      await this.#cluster.ready(limits.settleMs, [id]);
    }
  }

  async #killWorkers(): Promise<void> {
    for (let turn = 0; await this.#isDue(turn, this.#options.workerKills); turn++) {
      const at = turn % this.#workers.length;
      this.#workers[at]?.kill("SIGKILL");
      this.#killedWorkers += 1;
      this.#startWorker(at);
    }
  }

  /**
   * Resolves to true when enough jobs are finished for the next of `kills` kills. Resolves to false
   * after the last kill, or when the trial has ended.
   */
  async #isDue(turn: number, kills: number): Promise<boolean> {
    const finished = ((turn + 1) / (kills + 1)) * this.#options.jobs;
    while (turn < kills && this.#finished < finished && !this.#over.signal.aborted) {
      await delay(20);
    }
    return turn < kills && !this.#over.signal.aborted;
  }

  /** Resolves when the queue is empty. */
  async #emptied(): Promise<void> {
    const path = `/v1/kv?prefix=${encodeURIComponent(jobPrefix)}&limit=1&keys_only`;
    for (;;) {
      const answer = await sendAnywhere(this.#client, path, {});
      const { items = [] } = documentOf(answer) as { items?: object[] };
      if (items.length === 0) {
        return;
      }
      if (performance.now() - this.#lastReportMs > this.#options.patienceMs) {
        throw new Error(`no job was finished for ${this.#options.patienceMs} ms: ${answer.text}`);
      }
      await delay(100);
    }
  }

  async #wrong(): Promise<readonly string[]> {
    const { jobs } = this.#options;
    const counts = await this.#counts();
    const numbers = Array.from({ length: jobs }, (_, job) => job);
    const unreported = numbers.filter((job) => job % 2 === 0 && !this.#confirmed.has(job));
    return [
      ...numbers
        .filter((job) => job % 2 === 1 && counts.get(job) !== "1")
        .map((job) => `job ${job} was finished ${counts.get(job) ?? 0} times`),
      ...[...this.#confirmed]
        .filter(([, times]) => times > 1)
        .map(([job, times]) => `job ${job} was deleted ${times} times`),
      ...(unreported.length > this.#killedWorkers + this.#options.workers
        ? [`${unreported.length} jobs are gone, and no worker has deleted them`]
        : []),
    ];
  }

  /** Reads the counters of the jobs that were finished by transactions. */
  async #counts(): Promise<ReadonlyMap<number, string>> {
    const counts = new Map<number, string>();
    const path = `/v1/kv?prefix=${encodeURIComponent(countPrefix)}&limit=1000`;
    for (let cursor: string | undefined = ""; cursor !== undefined;) {
      const more: string = cursor === "" ? "" : `&cursor=${cursor}`;
      const answer = await sendAnywhere(this.#client, path + more, {});
      const page = documentOf(answer) as {
        items: { key: string; value: string }[];
        next_cursor?: string;
      };
      for (const { key, value } of page.items) {
        counts.set(Number(key.slice(countPrefix.length)), value);
      }
      cursor = page.next_cursor;
    }
    return counts;
  }
}
