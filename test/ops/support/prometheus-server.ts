import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { cp, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parse, stringify } from "yaml";
import { getJson } from "../../support/cluster-view.ts";
import { freePorts } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";

const deployFolder = fileURLToPath(new URL("../../../deploy/prometheus/", import.meta.url));

/** One series in the result of a query, with its current value. */
export interface Result {
  readonly metric: Readonly<Record<string, string>>;
  readonly value: readonly [number, string];
}

/**
 * A Prometheus server on the loopback address. It uses the rules and the configuration in
 * `deploy/prometheus`, but it scrapes the nodes of the test, by default once per second.
 */
export class PrometheusServer {
  readonly url: string;
  readonly #child: ChildProcess;
  readonly #directory: string;

  private constructor(url: string, child: ChildProcess, directory: string) {
    this.url = url;
    this.#child = child;
    this.#directory = directory;
  }

  /**
   * Starts a server that scrapes `targets`, which maps node ids to `host:port`. Resolves when the
   * server is ready.
   *
   * @param speed divides all times in the rules
   * @param intervalSeconds the time between two scrapes, and between two evaluations
   */
  static async start(
    targets: ReadonlyMap<string, string>,
    speed = 1,
    intervalSeconds = 1,
  ): Promise<PrometheusServer> {
    const directory = await mkdtemp(join(tmpdir(), "flotilla-prometheus-"));
    await mkdir(join(directory, "data"));
    await cp(join(deployFolder, "rules"), join(directory, "rules"), { recursive: true });
    for (const name of ["recording.yml", "alerts.yml"]) {
      const file = join(directory, "rules", name);
      await writeFile(file, accelerated(await readFile(file, "utf8"), speed));
    }
    const config = parse(await readFile(join(deployFolder, "prometheus.yml"), "utf8")) as Config;
    // Prometheus chooses the timeout: the interval, and 10 s at most.
    const interval = `${intervalSeconds}s`;
    config.global = { scrape_interval: interval, evaluation_interval: interval };
    const [job] = config.scrape_configs;
    if (job === undefined) {
      throw new Error("deploy/prometheus/prometheus.yml scrapes nothing");
    }
    // As in compose, Prometheus gets its targets from the nodes.
    job.http_sd_configs = [...targets.values()].map((address) => {
      return { url: `http://${address}/v1/nodes/targets`, refresh_interval: "5s" };
    });
    await writeFile(join(directory, "prometheus.yml"), stringify(config));
    const port = await freePorts(1);
    const child = spawn(
      "prometheus",
      [
        `--config.file=${join(directory, "prometheus.yml")}`,
        `--storage.tsdb.path=${join(directory, "data")}`,
        `--web.listen-address=127.0.0.1:${port}`,
        "--log.level=warn",
      ],
      { stdio: ["ignore", "ignore", "inherit"] },
    );
    const server = new PrometheusServer(`http://127.0.0.1:${port}`, child, directory);
    await eventually("Prometheus ready", limits.settleMs, async () => {
      const response = await fetch(`${server.url}/-/ready`);
      return response.ok ? true : null;
    });
    return server;
  }

  /** Returns the current result of a query. */
  async query(expr: string): Promise<readonly Result[]> {
    const { data } = await getJson<{ data: { result: Result[] } }>(
      `${this.url}/api/v1/query?query=${encodeURIComponent(expr)}`,
    );
    return data.result;
  }

  async stop(): Promise<void> {
    if (this.#child.exitCode === null && this.#child.signalCode === null) {
      this.#child.kill("SIGTERM");
      await once(this.#child, "exit");
    }
    await rm(this.#directory, { recursive: true, force: true });
  }
}

/** Divides the durations of `for:` and of ranges by `speed`. Durations of a day stay the same. */
function accelerated(rules: string, speed: number): string {
  const seconds = { s: 1, m: 60, h: 3600 };
  return rules.replaceAll(
    /(for: |\[)(\d+)([smh])/g,
    (_, before: string, count: string, unit: keyof typeof seconds) =>
      `${before}${Math.max(3, Math.ceil((Number(count) * seconds[unit]) / speed))}s`,
  );
}

interface Config {
  global: Record<string, string>;
  scrape_configs: { http_sd_configs: unknown }[];
}
