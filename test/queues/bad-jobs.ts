/** Jobs that fail or kill their worker, on workers in all three languages. See README.md. */
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { programsOf, source } from "../python/support.ts";
import { commandSource } from "../support/command.ts";
import { limits } from "../support/limits.ts";
import { random } from "../support/seed.ts";
import { type Front, jwtMs } from "./front.ts";

const worker = join(import.meta.dirname, "bad-jobs-worker");
const policy = "--ttl 5s --attempts 3 --backoff 100ms --failed failed/ --concurrency 2".split(" ");
const flotilla = [process.execPath, commandSource];
const commands = {
  typescript: [process.execPath, `${worker}.ts`],
  python: ["python3", "-B", `${worker}.py`, "blocking"],
  asyncio: ["python3", "-B", `${worker}.py`, "asyncio"],
  shell: [...flotilla, "work", "jobs/", ...policy, "--", "sh", `${worker}.sh`],
};
const attempts = 3;
const delayMs = 3000;
/** Time for which workers have no valid JWT. It is longer than their claims last. */
const lockedOutMs = 8000;

/** Settings of a drill. */
export interface DrillOptions {
  readonly jobs: number;
  /** Number of jobs that kill their worker. */
  readonly killers: number;
  readonly nodeKills: number;
  readonly front: Front;
  /** The only address that workers get. */
  readonly proxyUrl: string;
  readonly onProgress?: (started: number) => void;
}

/** Runs the drill on a ready cluster. `wrong` describes each broken promise. */
export async function runDrill(cluster: LocalCluster, options: DrillOptions) {
  await using client = new Flotilla({
    endpoints: cluster.nodes.map(({ url }) => url),
    token: options.front.adminToken,
    timeout: limits.settleMs,
  });
  return await new Drill(cluster, client, options).run();
}

class Drill {
  readonly #cluster: LocalCluster;
  readonly #client: Flotilla;
  readonly #options: DrillOptions;
  readonly #workers = new Map<string, ChildProcess>();
  readonly #started = new Set<number>();
  /** The earliest start of each delayed job. */
  readonly #dueMs = new Map<number, number>();
  readonly #wrong: string[] = [];
  readonly #starts: Record<string, number> = {};
  readonly #counts = { killedWorkers: 0, killedNodes: 0, addedShards: 0 };
  /** The second half of the jobs waits for this, so that jobs are running when the JWTs expire. */
  readonly #expiring = Promise.withResolvers<void>();
  /** Resolved unless the issuer is away. */
  #issuerIsBack = Promise.resolve();
  #restarts = Promise.resolve();
  #lastStartMs = performance.now();
  #isOver = false;

  constructor(cluster: LocalCluster, client: Flotilla, options: DrillOptions) {
    this.#cluster = cluster;
    this.#client = client;
    this.#options = options;
  }

  async run() {
    const startMs = performance.now();
    const telling = setInterval(() => this.#options.onProgress?.(this.#started.size), 5000);
    Object.entries(commands).forEach(([name, words]) => this.#start(name, words));
    try {
      await Promise.all([
        this.#addJobs(),
        this.#killNodes(),
        this.#addShards(),
        this.#loseIssuer(),
      ]);
      await this.#until(async () => (await this.#client.list({ prefix: "jobs/" }).next()).done);
    } finally {
      this.#isOver = true;
      this.#expiring.resolve();
      clearInterval(telling);
      await Promise.all([...this.#workers].map(([name, child]) => this.#stop(name, child)));
    }
    const seconds = Math.round((performance.now() - startMs) / 1000);
    const ends = await this.#check();
    return { wrong: this.#wrong, seconds, ...ends, ...this.#counts, starts: this.#starts };
  }

  #kindOf(job: number): string {
    const spacing = Math.floor(this.#options.jobs / this.#options.killers);
    const kills = job % spacing === 7 && job < spacing * this.#options.killers;
    return kills ? "kills" : job % 100 === 50 ? "fails" : "works";
  }

  #start(name: string, words: readonly string[]): void {
    const { proxyUrl, front } = this.#options;
    const env = {
      PATH: [programsOf("python"), process.env["PATH"]].join(delimiter),
      PYTHONPATH: join(source, "src"),
      FLOTILLA_ENDPOINTS: proxyUrl,
      FLOTILLA_TOKEN: `@${front.jwtFile}`,
      PROXY_URL: proxyUrl,
      JWT_FILE: front.jwtFile,
      FLOTILLA_CONTEXTS: join(import.meta.dirname, "none"),
    };
    const child = spawn(words[0] ?? "", words.slice(1), { env, stdio: ["ignore", "pipe", "pipe"] });
    let errors = "";
    child.stderr.on("data", (text) => (errors = (errors + String(text)).slice(-2000)));
    createInterface(child.stdout).on("line", (line) => {
      this.#starts[name] = (this.#starts[name] ?? 0) + 1;
      this.#started.add(Number(line));
      this.#lastStartMs = performance.now();
      if (this.#lastStartMs < (this.#dueMs.get(Number(line)) ?? 0)) {
        this.#wrong.push(`job ${line} has started early`);
      }
    });
    this.#workers.set(name, child);
    child.once("exit", (code, signal) => {
      this.#workers.delete(name);
      if (!this.#isOver && signal === "SIGKILL") {
        this.#counts.killedWorkers += 1;
        // A worker whose very first token is refused ends, and rightly so.
        void this.#issuerIsBack.then(() => this.#isOver || this.#start(name, words));
      } else if (!this.#isOver) {
        this.#wrong.push(`the worker ${name} has ended with ${signal ?? code}: ${errors}`);
      }
    });
  }

  async #stop(name: string, child: ChildProcess): Promise<void> {
    child.kill("SIGTERM");
    await once(child, "exit", { signal: AbortSignal.timeout(limits.settleMs) }).catch(() => {
      child.kill("SIGKILL");
      this.#wrong.push(`the worker ${name} has ignored SIGTERM`);
    });
  }

  async #addJobs(): Promise<void> {
    let next = 0;
    const add = async (): Promise<void> => {
      for (let job = next++; job < this.#options.jobs && !this.#isOver; job = next++) {
        if (job >= this.#options.jobs / 2) {
          await this.#expiring.promise;
        }
        const options = job % 20 === 3 ? { delay: delayMs } : {};
        this.#dueMs.set(job, performance.now() + (options.delay ?? 0));
        await this.#client.enqueue("jobs/", `${job} ${this.#kindOf(job)}`, options);
      }
    };
    await Promise.all(Array.from({ length: 16 }, add));
  }

  async #until(holds: () => unknown): Promise<void> {
    while (!this.#isOver && !(await holds())) {
      if (performance.now() - this.#lastStartMs > limits.settleMs) {
        throw new Error(`the workers start no more jobs\n${this.#wrong.join("\n")}`);
      }
      await delay(200);
    }
  }

  #reached(share: number): Promise<void> {
    return this.#until(() => this.#started.size >= share * this.#options.jobs);
  }

  async #killNodes(): Promise<void> {
    for (let turn = 0; turn < this.#options.nodeKills && !this.#isOver; turn++) {
      await this.#reached((turn + 1) / (this.#options.nodeKills + 1));
      await this.#restartNode();
    }
  }

  /** Kills and starts the next node, when the one before it is ready again. */
  #restartNode(): Promise<void> {
    const { nodes } = this.#cluster;
    this.#restarts = this.#restarts.then(async () => {
      const id = nodes[this.#counts.killedNodes % nodes.length]?.id ?? "";
      await this.#cluster.kill(id);
      this.#counts.killedNodes += 1;
      await delay(random() * 1000);
      await this.#cluster.restart(id);
      await this.#cluster.ready(limits.settleMs, [id]);
    });
    return this.#restarts;
  }

  /** Takes the issuer away until all JWTs have expired, and a node has started without its keys. */
  async #loseIssuer(): Promise<void> {
    const { front } = this.#options;
    await this.#reached(0.4);
    const back = Promise.withResolvers<void>();
    this.#issuerIsBack = back.promise;
    front.leave();
    const expiring = delay(jwtMs - 1000).then(() => this.#expiring.resolve());
    await Promise.all([this.#restartNode(), expiring.then(() => delay(1000 + lockedOutMs))]);
    const headers = { authorization: `Bearer ${await readFile(front.jwtFile, "utf8")}` };
    for (const { id, url } of this.#cluster.nodes) {
      const answer = await fetch(`${url}/v1/queues/jobs/`, { headers }).catch(() => null);
      if (answer?.ok === true) {
        this.#wrong.push(`${id} still accepts the JWT, so the workers have missed nothing`);
      }
    }
    await front.comeBack();
    this.#lastStartMs = performance.now();
    back.resolve();
  }

  async #addShards(): Promise<void> {
    for (const share of [0.2, 0.6]) {
      await this.#reached(share);
      const { id } = await this.#client.cluster.addShards(1);
      const { state } = await this.#client.cluster.waitForJob(id);
      this.#counts.addedShards += Number(state === "done");
    }
  }

  async #check() {
    const finishes = new Map<string, number>();
    for await (const entry of this.#client.list({ prefix: "count/" })) {
      finishes.set(entry.key.slice("count/".length), Number(entry.text()));
    }
    const letters = await Array.fromAsync(this.#client.list({ prefix: "failed/" }));
    const byValue = Map.groupBy(letters, (entry) => entry.text());
    for (let job = 0; job < this.#options.jobs; job++) {
      const kind = this.#kindOf(job);
      const finished = finishes.get(String(job)) ?? 0;
      const dead = byValue.get(`${job} ${kind}`)?.length ?? 0;
      if (finished + dead !== 1 || (kind === "works" && dead > 0)) {
        this.#wrong.push(`job ${job} (${kind}): finished ${finished} times, ${dead} dead letters`);
      }
    }
    for await (const letter of this.#client.jobs("failed/")) {
      if (letter.attempts !== attempts || !letter.lastError) {
        this.#wrong.push(`${letter.key} has ${letter.attempts} attempts: ${letter.lastError}`);
      }
    }
    if (this.#counts.killedWorkers === 0 && this.#options.killers > 0) {
      this.#wrong.push("no job has killed its worker");
    }
    const idle = Object.keys(commands).filter((name) => this.#starts[name] === undefined);
    this.#wrong.push(...idle.map((name) => `the worker ${name} has run no job`));
    return { finished: finishes.size, deadLetters: letters.length };
  }
}
