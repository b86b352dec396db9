import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { runProgram } from "../../scripts/lib/program.ts";
import { freePorts } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runDrill } from "./bad-jobs.ts";
import { startFront } from "./front.ts";
import { runTrial } from "./trial.ts";

const usage = `npm run test:queues -- [--jobs 10000] [--workers 8] [--node-kills 9] [--worker-kills 20]

Lets worker processes take jobs from a queue on three nodes, while nodes and workers are killed. Fails if a job is lost or finished
more than once.

--jobs N          number of jobs (10000)
--workers N       number of worker processes (8)
--node-kills N    number of nodes that are killed and restarted, one after the other (9)
--worker-kills N  number of worker processes that are killed and replaced (20)
--bad-jobs        instead, run workers in TypeScript, Python and the shell behind nginx, while nodes are killed, shards are added
                  and the issuer of their JWTs is away; 1 % of the jobs always fail, and some kill their worker
--killers N       with --bad-jobs, number of jobs that kill their worker (10)`;

const { values } = parseArgs({
  options: {
    jobs: { type: "string", default: "10000" },
    workers: { type: "string", default: "8" },
    "node-kills": { type: "string", default: "9" },
    "worker-kills": { type: "string", default: "20" },
    "bad-jobs": { type: "boolean", default: false },
    killers: { type: "string", default: "10" },
    help: { type: "boolean", default: false },
  },
});

function conclude(wrong: readonly string[], success: string): void {
  wrong.forEach((line) => console.log(line));
  console.log(wrong.length === 0 ? success : "FAILED");
  process.exitCode = wrong.length === 0 ? 0 : 1;
}

await runProgram(async () => {
  if (values.help) {
    console.log(usage);
    return;
  }
  await using cleanup = new AsyncDisposableStack();
  const ends: (() => unknown)[] = [];
  cleanup.defer(async () => {
    for (const end of ends) {
      await end();
    }
  });
  const owner = { after: (end: () => unknown) => void ends.push(end) };
  const front = values["bad-jobs"] ? await startFront(owner) : null;
  const dataDirectory = await mkdtemp(join(tmpdir(), "flotilla-queues-"));
  const cluster = new LocalCluster({
    nodes: 3,
    shards: 8,
    replicationFactor: 3,
    basePort: await freePorts(3),
    peerBasePort: await freePorts(3),
    dataDirectory,
    fresh: false,
    flags: front?.nodeFlags ?? [],
  });
  try {
    await cluster.start();
    await cluster.ready(limits.settleMs);
    if (front !== null) {
      const { wrong, ...counts } = await runDrill(cluster, {
        jobs: Number(values.jobs),
        killers: Number(values.killers),
        front,
        proxyUrl: await front.open(cluster),
        nodeKills: Number(values["node-kills"]),
        onProgress: (started) => console.log(`${started} jobs have started`),
      });
      console.log(counts);
      return conclude(wrong, "each job has ended exactly once, and each good one is done");
    }
    const { wrong, seconds, killedNodes, killedWorkers, late } = await runTrial(cluster, {
      workers: Number(values.workers),
      jobs: Number(values.jobs),
      nodeKills: Number(values["node-kills"]),
      workerKills: Number(values["worker-kills"]),
      patienceMs: limits.settleMs,
      onProgress: (finished) => console.log(`${finished} jobs are finished`),
    });
    console.log(
      `${values.jobs} jobs in ${seconds.toFixed(1)} s; killed: ${killedNodes} nodes, ${killedWorkers} workers; ${late} late requests refused`,
    );
    conclude(wrong, "each job was finished exactly once");
  } finally {
    await cluster.stopAll();
    await rm(dataDirectory, { recursive: true, force: true });
  }
});
