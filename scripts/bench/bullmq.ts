import { execFileSync, spawn } from "node:child_process";
import { type EventEmitter, once } from "node:events";
import { mkdir } from "node:fs/promises";
import { createRequire } from "node:module";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { endChild } from "../lib/end-child.ts";
import { freePorts } from "../lib/free-ports.ts";

/** A queue whose jobs are retried if they fail, and deleted when they are done. */
export interface JobQueue {
  readonly add: (text: string) => Promise<unknown>;
  /** Runs a worker that does nothing with its jobs, until `jobs` of them are finished. */
  readonly work: (jobs: number, concurrency: number) => Promise<void>;
}

interface Closable extends EventEmitter {
  close(): Promise<void>;
}

/** The part of the package that the benchmark uses. */
interface BullMq {
  Queue: new (
    name: string,
    options: object,
  ) => Closable & { add(name: string, data: object): Promise<unknown> };
  Worker: new (name: string, run: () => Promise<void>, options: object) => Closable;
}

const packages = ["bullmq@6.9.0", "ioredis@6.2.0"];

/** Installs BullMQ into a directory, and calls `use` with a queue. Redis syncs each write. */
export async function withBullMq(
  directory: string,
  use: (queue: JobQueue) => Promise<void>,
): Promise<void> {
  await mkdir(directory, { recursive: true });
  const flags = ["--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"];
  execFileSync("npm", ["install", `--prefix=${directory}`, ...flags, ...packages]);
  const { Queue, Worker } = createRequire(join(directory, "package.json"))("bullmq") as BullMq;
  const connection = { host: "127.0.0.1", port: await freePorts(1) };
  const address = ["--bind", connection.host, "--port", String(connection.port)];
  const storage = [
    "--dir",
    directory,
    "--save",
    "",
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
  ];
  const redis = spawn("redis-server", [...address, ...storage], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  process.once("exit", () => redis.kill("SIGKILL"));
  try {
    await new Promise((resolve, reject) => {
      createInterface(redis.stdout).on(
        "line",
        (line) => /Ready to accept/.test(line) && resolve(null),
      );
      once(redis, "exit").then(() => reject(new Error("redis-server has ended")), reject);
    });
    const backoff = { type: "exponential", delay: 1000 };
    const defaultJobOptions = { attempts: 5, backoff, removeOnComplete: true };
    const queue = new Queue("jobs", { connection, defaultJobOptions });
    await use({
      add: (text) => queue.add("job", { text }),
      work: async (jobs, concurrency) => {
        const worker = new Worker("jobs", async () => {}, { connection, concurrency });
        let left = jobs;
        await new Promise((resolve, reject) => {
          worker.on("completed", () => --left === 0 && resolve(null)).on("error", reject);
        }).finally(() => worker.close());
      },
    }).finally(() => queue.close());
  } finally {
    await endChild(redis, "SIGTERM");
  }
}
