import { fileURLToPath } from "node:url";
import { isReady } from "../../support/cluster-view.ts";
import { freePorts } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { run, runWell } from "../../support/run.ts";

const root = fileURLToPath(new URL("../../../", import.meta.url));
const engineScript = `${root}scripts/container-engine.sh`;
const baseImage = "node:26-bookworm-slim";
const image = "flotilla:test";

/** The first use installs the engine, and builds the base image. */
const engineTimeoutMs = 4 * limits.jobMs;

/**
 * Returns the reason why this machine cannot run containers, or null if it can. Starts the
 * container engine if it does not run.
 */
export async function whyNoContainers(): Promise<string | null> {
  const { code, stderr } = await run(engineScript, ["up"], { timeoutMs: engineTimeoutMs });
  return code === 0 ? null : stderr.trim();
}

/** Stops the container engine if `whyNoContainers` has started it. */
export async function leaveEngine(): Promise<void> {
  await run(engineScript, ["down"], { timeoutMs: limits.jobMs });
}

/**
 * Returns the path of Debian's docker client if it is installed. `scripts/container-engine.sh`
 * chooses the client in the same way.
 */
async function dockerProgram(): Promise<string> {
  const { code } = await run("/usr/bin/docker", ["--version"], { timeoutMs: limits.jobMs });
  return code === 0 ? "/usr/bin/docker" : "docker";
}

/**
 * The nodes of `docker-compose.yml`, with free ports on this machine. The first three create the
 * cluster. The nodes of the profile `five` join the cluster when they are started. Further compose
 * files can change the nodes.
 */
export class ComposeCluster {
  readonly ids = ["n1", "n2", "n3"] as const;
  readonly joining = ["n4", "n5"] as const;
  /** The published port of the node `etcd`. */
  readonly etcdUrl: string;
  readonly prometheusUrl: string;
  readonly #docker: string;
  readonly #project: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #urls: ReadonlyMap<string, string>;

  private constructor(docker: string, firstPort: number, files: readonly string[]) {
    const ports = [0, 1, 2, 3, 4].map((at) => firstPort + at);
    const etcdPort = firstPort + ports.length;
    this.etcdUrl = `http://127.0.0.1:${etcdPort}`;
    this.prometheusUrl = `http://127.0.0.1:${etcdPort + 1}`;
    this.#docker = docker;
    this.#project = `flotilla-test-${ports[0]}`;
    const all = [...this.ids, ...this.joining];
    this.#urls = new Map(all.map((id, at) => [id, `http://127.0.0.1:${ports[at]}`]));
    this.#env = {
      ...process.env,
      COMPOSE_PROJECT_NAME: this.#project,
      COMPOSE_FILE: ["docker-compose.yml", ...files].join(":"),
      COMPOSE_PROFILES: "five,etcd",
      FLOTILLA_ETCD_PORT: String(etcdPort),
      FLOTILLA_PROMETHEUS_PORT: String(etcdPort + 1),
      FLOTILLA_IMAGE: image,
      ...Object.fromEntries(
        ports.map((port, at) => [`FLOTILLA_HTTP_PORT_${at + 1}`, String(port)]),
      ),
    };
  }

  /**
   * Provides the base image and returns a cluster that does not run yet. Call `build` and `up`
   * next, and always call `down` at the end.
   */
  static async create(files: readonly string[] = []): Promise<ComposeCluster> {
    await runWell(engineScript, ["image", baseImage], { timeoutMs: engineTimeoutMs });
    return new ComposeCluster(await dockerProgram(), await freePorts(7), files);
  }

  /**
   * Builds the image of Flotilla. Resolves to the number of bytes that it adds to its base image.
   */
  async build(): Promise<number> {
    await this.docker(["build", "--network", "host", "--tag", image, "."], engineTimeoutMs);
    const sizes = await Promise.all(
      [image, baseImage].map((name) =>
        this.docker(["image", "inspect", "--format", "{{.Size}}", name]),
      ),
    );
    return Number(sizes[0]) - Number(sizes[1]);
  }

  async up(): Promise<void> {
    await this.compose(["up", "--detach", "--no-build", ...this.ids]);
    await Promise.all(this.ids.map((id) => this.ready(id)));
  }

  /** Stops the nodes and removes their containers and data. */
  async down(): Promise<void> {
    await this.compose(["down", "--volumes", "--timeout", "1"]);
  }

  url(id: string): string {
    const url = this.#urls.get(id);
    if (url === undefined) {
      throw new Error(`there is no node ${id}`);
    }
    return url;
  }

  /** Resolves when the node reports that it is ready. */
  async ready(id: string): Promise<void> {
    await eventually(`${id} ready`, limits.settleMs, async () =>
      (await isReady(this.url(id))) ? true : null,
    );
  }

  /** Kills the process of the node with SIGKILL. */
  async kill(id: string): Promise<void> {
    await this.docker(["kill", await this.#container(id)]);
  }

  /** Stops the node with SIGTERM, which lets it shut down in order. */
  async stop(id: string): Promise<void> {
    await this.compose(["stop", id]);
  }

  async start(id: string): Promise<void> {
    await this.compose(["up", "--detach", "--no-build", "--no-deps", id]);
  }

  /**
   * Disconnects the node from the network between the nodes. Its open connections are not closed,
   * but carry no more data.
   */
  async disconnect(id: string): Promise<void> {
    const container = await this.#container(id);
    await this.docker(["network", "disconnect", `${this.#project}_peers`, container]);
  }

  async reconnect(id: string): Promise<void> {
    const container = await this.#container(id);
    const network = `${this.#project}_peers`;
    await this.docker(["network", "connect", "--alias", `${id}.peers`, network, container]);
  }

  /** Returns the result of the container's health check: `starting`, `healthy` or `unhealthy`. */
  async health(id: string): Promise<string> {
    const container = await this.#container(id);
    const verdict = await this.docker([
      "inspect",
      "--format",
      "{{.State.Health.Status}}",
      container,
    ]);
    return verdict.trim();
  }

  /** Runs a command in the container of a node. Resolves to its output. */
  async exec(id: string, ...command: readonly string[]): Promise<string> {
    const { stdout, stderr } = await run(
      this.#docker,
      ["exec", await this.#container(id), ...command],
      {
        timeoutMs: limits.jobMs,
      },
    );
    return stdout + stderr;
  }

  /** Returns the last log lines of all nodes, to explain a failed test. */
  async logs(): Promise<string> {
    return await this.compose(["logs", "--no-color", "--tail", "60"]);
  }

  /**
   * Runs a line as a reader types it, and resolves to its output. The image is built already, with
   * the network of the host, and Debian's compose is a program of its own.
   */
  type(line: string): Promise<string> {
    const docker = 'docker() { shift; docker-compose "${@/--build/--no-build}"; }';
    const env = { ...this.#env, COMPOSE_PROFILES: "" };
    return runWell("bash", ["-c", `${docker}; ${line}`], {
      cwd: root,
      env,
      timeoutMs: limits.jobMs,
    });
  }

  compose(args: readonly string[]): Promise<string> {
    return runWell("docker-compose", args, {
      cwd: root,
      env: this.#env,
      timeoutMs: limits.jobMs,
    });
  }

  docker(args: readonly string[], timeoutMs = limits.jobMs): Promise<string> {
    return runWell(this.#docker, args, { cwd: root, env: this.#env, timeoutMs });
  }

  async #container(id: string): Promise<string> {
    return (await this.compose(["ps", "--quiet", id])).trim();
  }
}
