import { Flotilla, OutcomeUnknownError } from "../../client/index.ts";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { startMaxMs } from "../support/cluster.ts";

/** The result of a run in which nodes were killed. */
export interface KillReport {
  /** Acknowledged increments of each counter. */
  readonly acknowledged: ReadonlyMap<string, number>;
  /** Final values of the counters. */
  readonly values: ReadonlyMap<string, number>;
  /**
   * Number of calls that ended with an `OutcomeUnknownError`. They were repeated with the same
   * idempotency key.
   */
  readonly unknown: number;
  /** All other errors that calls have thrown. A correct client throws none of them. */
  readonly broken: readonly unknown[];
  /** Descriptions of changes that the watch has lost, repeated or reordered. */
  readonly watchErrors: readonly string[];
  readonly longestCallMs: number;
}

const prefix = "counter/";

/**
 * Lets concurrent callers increment counters through one client, while `kills` nodes are killed in
 * turn. Each is restarted before the next kill. A watch follows all changes.
 */
export async function runKills(
  cluster: LocalCluster,
  { callers, kills }: { readonly callers: number; readonly kills: number },
): Promise<KillReport> {
  // The client knows only the node that is killed first, so it must find the other nodes itself.
  await using client = new Flotilla({ endpoints: cluster.nodes[0]?.url ?? "" });
  const run = new Run(client);
  const watching = run.watch();
  await run.isWatching.promise;
  const calling = Array.from({ length: callers }, (_, at) => run.call(`${prefix}${at}`));
  try {
    for (let kill = 0; kill < kills; kill++) {
      const { id } = cluster.nodes[kill % cluster.nodes.length] ?? { id: "" };
      await run.progress(10 * callers);
      await cluster.kill(id);
      await run.progress(10 * callers);
      if (kill < kills - 1) {
        await cluster.restart(id);
        await cluster.ready(startMaxMs, [id]);
      }
    }
  } finally {
    run.stop();
  }
  await Promise.all(calling);
  const report = await run.report();
  await run.watched(report.values);
  await client.close();
  await watching;
  return report;
}

class Run {
  readonly #client: Flotilla;
  readonly #acknowledged = new Map<string, number>();
  /** The last value of each counter that the watch has reported. */
  readonly #watched = new Map<string, number>();
  readonly #watchErrors: string[] = [];
  readonly #broken: unknown[] = [];
  #unknown = 0;
  #longestCallMs = 0;
  #isStopping = false;
  /** Resolves the promise for which `progress` or `watched` waits. */
  #wake: () => void = () => {};
  /** Resolved when the watch has begun. From then on, it reports every change. */
  readonly isWatching = Promise.withResolvers<void>();

  constructor(client: Flotilla) {
    this.#client = client;
  }

  stop(): void {
    this.#isStopping = true;
  }

  /** Resolves after `count` more acknowledged increments. */
  async progress(count: number): Promise<void> {
    const target = this.#total() + count;
    while (this.#total() < target) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  async call(key: string): Promise<void> {
    while (!this.#isStopping) {
      const startedMs = performance.now();
      await this.#incrementOnce(key);
      this.#longestCallMs = Math.max(this.#longestCallMs, performance.now() - startedMs);
      this.#acknowledged.set(key, (this.#acknowledged.get(key) ?? 0) + 1);
      this.#wake();
    }
  }

  async #incrementOnce(key: string): Promise<void> {
    const idempotencyKey = crypto.randomUUID();
    for (;;) {
      try {
        await this.#client.increment(key, { idempotencyKey });
        return;
      } catch (error) {
        if (error instanceof OutcomeUnknownError) {
          this.#unknown++;
        } else {
          this.#broken.push(error);
        }
      }
    }
  }

  /** Follows the counters until the client is closed. */
  async watch(): Promise<void> {
    for await (const event of this.#client.watch({ prefix })) {
      if (event.type === "put") {
        const value = Number(event.entry.text());
        const before = this.#watched.get(event.key) ?? 0;
        if (value !== before + 1) {
          this.#watchErrors.push(`${event.key}: ${value} after ${before}`);
        }
        this.#watched.set(event.key, value);
        this.#wake();
      } else if (event.type === "synced") {
        this.isWatching.resolve();
      } else {
        this.#watchErrors.push(event.type);
      }
    }
  }

  /** Resolves when the watch has reported the last change of each counter. */
  async watched(values: ReadonlyMap<string, number>): Promise<void> {
    while ([...values].some(([key, value]) => (this.#watched.get(key) ?? 0) < value)) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  async report(): Promise<KillReport> {
    const values = new Map<string, number>();
    for await (const entry of this.#client.list({ prefix })) {
      values.set(entry.key, Number(entry.text()));
    }
    return {
      acknowledged: this.#acknowledged,
      values,
      unknown: this.#unknown,
      broken: this.#broken,
      watchErrors: this.#watchErrors,
      longestCallMs: this.#longestCallMs,
    };
  }

  #total(): number {
    return [...this.#acknowledged.values()].reduce((sum, count) => sum + count, 0);
  }
}
