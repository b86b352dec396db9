import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, watch } from "node:fs";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { pathToFileURL } from "node:url";
import { promisify } from "node:util";
import { setTimeout as sleep } from "node:timers/promises";
import type * as Errors from "../../server/base/api/errors.ts";
import type * as MetricsModule from "../../server/telemetry/metrics.ts";
import type * as Config from "../../server/base/config/config.ts";
import type * as Commands from "../../client/cli/commands.ts";
import type * as Failure from "../../client/cli/base/failure.ts";
import { freePorts } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { addChart } from "./chart-surface.ts";
import { addClient } from "./client-surface.ts";
import { etcdPortOffset } from "./directory.ts";
import { addRoutes, type OpenApi } from "./http-surface.ts";
import { add, type Surface } from "./surface.ts";

const cacheHome = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
const pythonEnv = {
  ...process.env,
  PATH: [join(cacheHome, "flotilla/python/bin"), process.env["PATH"]].join(delimiter),
};

/** Returns why the client for Python cannot be loaded on this machine, or false if it can. */
export function whyNoPython(): string | false {
  const probe = "from typing import Self; import httpx";
  const { status } = spawnSync("python3", ["-c", probe], { env: pythonEnv });
  return status !== 0 && "run scripts/install-python.sh";
}

/** The process of a node. Disposing of it stops it. */
export class RunningNode {
  readonly url: string;
  readonly ended: Promise<unknown>;
  /** Everything that the node has logged. */
  log = "";
  readonly #child: ChildProcess;

  constructor(args: readonly string[], url: string) {
    this.url = url;
    this.#child = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "pipe"] });
    this.ended = once(this.#child, "close");
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream?.setEncoding("utf8").on("data", (text: string) => (this.log += text));
    }
  }

  async ready(): Promise<void> {
    await eventually("the node is ready", limits.settleMs, async () => {
      assert.equal(this.#child.exitCode, null, `the node has ended: ${this.log}`);
      const answer = await fetch(`${this.url}/readyz`);
      return answer.ok || Promise.reject(new Error(`${await answer.text()}\n${this.log}`));
    });
  }

  /** Resolves as soon as the log matches. */
  async says(pattern: RegExp): Promise<void> {
    const signal = AbortSignal.timeout(limits.settleMs);
    while (!pattern.test(this.log)) {
      await once(this.#child.stdout ?? this.#child, "data", { signal });
    }
  }

  /** Lets the node be silent for a time. */
  async freeze(ms: number): Promise<void> {
    this.#child.kill("SIGSTOP");
    await sleep(ms);
    this.#child.kill("SIGCONT");
  }

  async kill(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    this.#child.kill(signal);
    await this.ended;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.kill("SIGTERM");
  }
}

/** Starts nodes three times, and kills them at later and later steps of their first start. */
export async function killDuringStart(folder: string, start: () => readonly RunningNode[]) {
  const changes = watch(folder, { recursive: true });
  const steps = [
    () => once(changes, "change").finally(() => changes.close()),
    // Data of the highest level has no level to raise.
    (node: RunningNode) =>
      Promise.race([node.says(/raising the feature level|level has risen/), node.ready()]),
    (node: RunningNode) => node.says(/level has risen|node started/),
  ];
  for (const step of steps) {
    const nodes = start();
    await step(nodes[0]).finally(() => Promise.all(nodes.map((node) => node.kill())));
  }
}

/** A folder with the sources and dependencies of a release, or of the current version. */
export class Checkout {
  readonly root: string;

  constructor(root: string) {
    this.root = root;
  }

  /** Starts a single node, calls `use` when it is ready, and then stops it. */
  async run<Result>(
    data: string,
    use: (url: string) => Promise<Result>,
    moreFlags: readonly string[] = [],
  ): Promise<Result> {
    await using node = this.start(data, await freePorts(3), moreFlags);
    await node.ready();
    return await use(node.url);
  }

  /** Starts a node with HTTP on `port`. The next two ports are for peers and for etcd. */
  start(data: string, port: number, moreFlags: readonly string[] = []): RunningNode {
    const hasEtcd = existsSync(join(this.root, "docs/etcd.md"));
    const flags = [
      `--data=${data}`,
      `--http-port=${port}`,
      `--peer-port=${port + 1}`,
      "--shards=2",
      ...(hasEtcd ? [`--etcd-listen=shop=${port + etcdPortOffset}`] : []),
      ...moreFlags,
    ];
    return new RunningNode(
      [join(this.root, "server/main.ts"), ...flags],
      `http://127.0.0.1:${port}`,
    );
  }

  /** Returns the surface of this version. `url` is the address of one of its nodes. */
  async surface(url: string): Promise<Surface> {
    const surface: Surface = new Map();
    addRoutes(surface, (await (await fetch(`${url}/openapi.json`)).json()) as OpenApi);
    await this.#addErrors(surface);
    await this.#addSettings(surface);
    await this.#addMetrics(surface);
    await this.#addLocalCluster(surface);
    if (existsSync(join(this.root, "client"))) {
      await this.#addCommands(surface);
      const entry = (name: string): string => join(this.root, "client", name);
      await addClient(surface, { client: entry("index.ts"), browser: entry("browser.ts") });
    }
    const chart = join(this.root, "deploy/helm/flotilla");
    if (existsSync(chart)) {
      await addChart(surface, chart);
    }
    return surface;
  }

  /** Returns the surface of the client for Python. It needs Python; see `whyNoPython`. */
  async pythonSurface(): Promise<Surface> {
    const script = join(import.meta.dirname, "python-surface.py");
    const env = { ...pythonEnv, PYTHONPATH: join(this.root, "client/python/src") };
    const { stdout } = await promisify(execFile)("python3", ["-B", script], { env });
    const surface: Surface = new Map();
    for (const [place, member, type] of JSON.parse(stdout) as [string, string, string[]][]) {
      add(surface, place, member, ...type);
    }
    return surface;
  }

  /** Imports the first of these files that this version has. */
  #import<Module>(...paths: string[]): Promise<Module> {
    const path = paths.find((each) => existsSync(join(this.root, each))) ?? paths.join(" or ");
    return import(pathToFileURL(join(this.root, path)).href) as Promise<Module>;
  }

  async #addErrors(surface: Surface): Promise<void> {
    const { errorDefinitions } = await this.#import<typeof Errors>(
      "server/base/api/errors.ts",
      "server/api/errors.ts",
      "server/errors.ts",
    );
    for (const [code, { status }] of Object.entries(errorDefinitions)) {
      add(surface, "errors", code, String(status));
    }
  }

  async #addMetrics(surface: Surface): Promise<void> {
    const { Metrics } = await this.#import<typeof MetricsModule>(
      "server/telemetry/metrics.ts",
      "server/metrics.ts",
    );
    for (const { name, type, labels } of new Metrics().definitions) {
      add(surface, "metrics", name, type, ...labels.map((label) => `{${label}}`));
    }
  }

  /** Adds each flag and its variable. The error for a wrong value tells what is allowed. */
  async #addSettings(surface: Surface): Promise<void> {
    const { readConfig } = await this.#import<typeof Config>(
      "server/base/config/config.ts",
      "server/config/config.ts",
      "server/config.ts",
    );
    const textOf = (argv: string[], env: Record<string, string> = {}): string => {
      const reading = readConfig(argv, env, "");
      return "text" in reading ? reading.text : "lines" in reading ? reading.lines.join("\n") : "";
    };
    for (const [, flag = ""] of textOf(["--help"]).matchAll(/^ {2}--([a-z-]+)/gm)) {
      const variable = `FLOTILLA_${flag.replaceAll("-", "_").toUpperCase()}`;
      const [, allowed = ""] = /it must be (.*)/.exec(textOf([`--${flag}=?`])) ?? [];
      add(surface, "settings", `--${flag}`, ...allowedBy(allowed));
      if (textOf(["--print-config"], { [variable]: "?" }) !== textOf(["--print-config"])) {
        add(surface, "settings", variable, ...allowedBy(allowed));
      }
    }
  }

  async #addLocalCluster(surface: Surface): Promise<void> {
    const script = join(this.root, "scripts/start.ts");
    const { stdout } = await promisify(execFile)(process.execPath, [script, "--help"]);
    for (const [, flag = ""] of stdout.matchAll(/^ {2}(--[a-z-]+)/gm)) {
      add(surface, "npm start", flag, "option");
    }
  }

  async #addCommands(surface: Surface): Promise<void> {
    const { commands, commonOptions, programs } =
      await this.#import<typeof Commands>("client/cli/commands.ts");
    const { exitCodes } = await this.#import<typeof Failure>(
      "client/cli/base/failure.ts",
      "client/cli/failure.ts",
    );
    const addOptions = (place: string, options: object = {}): void => {
      for (const flags of Object.keys(options)) {
        const type = flags.includes("<") ? ["string"] : flags.includes("[") ? both : ["absent"];
        flags.match(/(?<![^ ])--?[a-z-]+/g)?.forEach((flag) => add(surface, place, flag, ...type));
      }
    };
    addOptions("flotilla", commonOptions);
    Object.keys(programs).forEach((name) => add(surface, "flotilla", name, "program"));
    Object.entries(exitCodes).forEach(([name, code]) => add(surface, "exit", name, String(code)));
    for (const { usage, options } of commands) {
      // A new argument must be optional, as in a request.
      const place = `flotilla ${usage.replace(/ [<[].*/, "")} request`;
      add(surface, place, "command", "absent");
      usage.match(/[<[][^\]>]*/g)?.forEach((word, at) => {
        const type = [...(word.startsWith("[") ? both : ["string"])];
        add(surface, place, `argument ${at}`, ...type, ...(word.endsWith("...") ? ["array"] : []));
      });
      addOptions(place.replace(/request$/, "options"), options);
    }
  }
}

const both = ["string", "absent"];

function allowedBy(text: string): string[] {
  const range = /from (\d+)(\w*) to (\d+)(\w*)/.exec(text);
  if (range !== null) {
    const [min, max] = [1, 3].map(
      (at) => Number(range[at]) * 1024 ** Math.max(0, units.indexOf(range[at + 1] ?? "")),
    );
    return [`${min}..${max}`, ...(text.startsWith("a size") ? ["size"] : [])];
  }
  const words = text === "true or false" ? "true, false" : /^one of (.*)/.exec(text)?.[1];
  return words?.split(", ").map((word) => `"${word}"`) ?? ["string"];
}

const units = ["", "KiB", "MiB", "GiB"];
