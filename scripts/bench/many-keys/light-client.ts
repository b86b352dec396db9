import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { isMainThread, parentPort, Worker, workerData } from "node:worker_threads";
import { timeOf } from "../table.ts";
import { connect, type Target } from "./clients.ts";

/** The milliseconds that each request has taken. */
export interface Latencies {
  readonly get: number[];
  readonly put: number[];
}

const pauseMs = 5;
const keys = 100;

/**
 * A client that sends a put and a get in turn, with a pause after each. It has a thread of its own,
 * so the work of other clients in this process does not count as its latency.
 */
export class LightClient {
  readonly #worker: Worker;

  constructor(target: Target) {
    this.#worker = new Worker(import.meta.filename, { workerData: target });
  }

  /** Sends requests for as long as `work` runs. */
  async during(work: () => Promise<unknown>): Promise<Latencies> {
    await this.#ask("start");
    const [, latencies] = await Promise.all([
      work().finally(() => this.#worker.postMessage("stop")),
      once(this.#worker, "message"),
    ]);
    return latencies[0] as Latencies;
  }

  async close(): Promise<void> {
    await this.#worker.terminate();
  }

  async #ask(message: string): Promise<void> {
    this.#worker.postMessage(message);
    await once(this.#worker, "message");
  }
}

async function serve(port: NonNullable<typeof parentPort>): Promise<void> {
  const client = await connect(workerData as Target);
  const state = { isOn: false };
  const run = async (): Promise<void> => {
    const latencies: Latencies = { get: [], put: [] };
    port.postMessage("started");
    while (state.isOn) {
      const key = `light/${latencies.put.length % keys}`;
      latencies.put.push(await timeOf(() => client.put(key, "value")));
      await delay(pauseMs);
      latencies.get.push(await timeOf(() => client.get(key)));
      await delay(pauseMs);
    }
    port.postMessage(latencies);
  };
  port.on("message", (message: string) => {
    state.isOn = message === "start";
    if (state.isOn) {
      void run();
    }
  });
}

if (!isMainThread && parentPort !== null) {
  await serve(parentPort);
}
