import { renameSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { exitProcess } from "../../../cluster/daemon/exit.ts";
import { LineOutput } from "../../../cluster/daemon/line-output.ts";
import {
  type Activity,
  finalExitCode,
  isManaged,
  ServiceManager,
} from "../../../cluster/daemon/service-manager.ts";
import { handleSignals } from "../../../cluster/daemon/signals.ts";
import { NodeId } from "../../../cluster/types.ts";
import { directoryOfProcess } from "../../../storage/directory/process-directories.ts";
import { memoryWarning } from "../../base/config/budgets.ts";
import type { Config, ConfigReading } from "../../base/config/config.ts";
import type { SettingsFile } from "../../base/config/settings-file.ts";
import type { Environment } from "../../base/config/variables.ts";
import type { Log } from "../../base/runtime/log.ts";
import { memoryLimit } from "../../base/runtime/machine-limits.ts";
import { pause, systemTimers } from "../../base/runtime/timers.ts";
import { SupervisedChild } from "./child.ts";
import { Outputs } from "./outputs.ts";
import { ProcessIdentities, type JoinSponsor } from "./process-identities.ts";
import { checkMounts, checkOwner, isLasting } from "./start-failures.ts";
import { type Assignment, type ProcessReport, removedExitCode } from "./supervised.ts";

interface SupervisorOptions {
  readonly config: Config;
  readonly file: SettingsFile;
  readonly numbers: readonly number[];
  readonly env: Environment;
  readonly readAgain: () => Promise<ConfigReading>;
}

type State =
  /** It starts as soon as its identity is known. */
  | { readonly type: "due" }
  | { readonly type: "running"; readonly child: SupervisedChild; report: ProcessReport | null }
  /** It has ended, and is due again after a pause. */
  | { readonly type: "resting" }
  /** It has ended for a reason that a restart would not fix. A reload makes it due again. */
  | { readonly type: "failed" }
  | { readonly type: "removed" };

/** Pauses before a restart. A process that has run for `steadyMs` gets the shortest again. */
const restartMs = { first: 1000, max: 30_000 };
const steadyMs = 60_000;
/** Time after `shutdownTimeoutMs` at which the remaining processes are killed. */
const killAfterMs = 10_000;
/** Time for which a killed process is awaited. It may wait for a disk that never answers. */
const killedMs = 5000;
const lastLinesMs = 1000;

/** Returns the pause before a restart, given the pause before the last one. */
export function restartPauseMs(lastPauseMs: number, ranMs: number): number {
  const { first, max } = restartMs;
  return ranMs >= steadyMs ? first : Math.min(max, Math.max(first, 2 * lastPauseMs));
}

/** Returns the activity of a machine: that of the process whose start is least advanced. */
export function activityOfAll(activities: ReadonlyMap<number, Activity>): Activity {
  const order = ["working", "settling", "waiting", "serving"];
  const [first] = [...activities].sort(
    ([, a], [, b]) => order.indexOf(a.type) - order.indexOf(b.type),
  );
  if (first === undefined) {
    return { type: "waiting", text: "all processes were removed from the cluster" };
  }
  const [number, { type, text }] = first;
  const serving = [...activities.values()].filter((each) => each.type === "serving").length;
  return { type, text: `${serving} of ${activities.size} serve; process ${number}: ${text}` };
}

/**
 * Runs the nodes of a machine as child processes. It handles signals and the service manager for
 * all of them, and opens no port. The failure of one process never ends another.
 */
export class ProcessSupervisor {
  readonly #options: SupervisorOptions;
  readonly #outputs: Outputs;
  readonly #errors = new LineOutput("stderr");
  readonly #log: Log;
  readonly #places: ProcessIdentities;
  readonly #manager: ServiceManager;
  readonly #states = new Map<number, State>();
  readonly #pausesMs = new Map<number, number>();
  /** For each process, resolves when the output of its latest run has been copied. */
  readonly #relays = new Map<number, Promise<unknown>>();
  #reloaded: Config;
  /** The processes that have yet to join the cluster. */
  #newcomers: readonly number[] = [];
  /** Resolves when the initial checks and all earlier attempts to start processes have ended. */
  #starting: Promise<void> = Promise.resolve();
  /** Whether any process has taken part in the cluster. */
  #hasEntered = false;
  #isStopping = false;

  constructor(options: SupervisorOptions) {
    const { config, numbers } = options;
    this.#options = options;
    this.#reloaded = config;
    const { logLevel: level, logFormat: format } = config;
    this.#outputs = new Outputs({ node: NodeId("supervisor"), level, format }, null);
    this.#log = this.#outputs.log;
    this.#places = new ProcessIdentities(config, numbers, this.#log);
    numbers.forEach((number) => this.#states.set(number, { type: "due" }));
    this.#manager = new ServiceManager({
      activity: () => this.#activity(),
      onWaiting: (state) => this.#log.info({ state }, "the service has started, but not all serve"),
      onFailure: (reason) => this.#log.warn({ reason }, "the service manager cannot be notified"),
    });
  }

  /** Checks the machine, and starts the processes. */
  start(): void {
    const { config, numbers } = this.#options;
    handleSignals(
      () => void this.#reload(),
      (signal) => this.#log.info({ signal }, "ignoring a signal"),
    );
    this.#log.info({ processes: numbers.length, data: resolve(config.data) }, "starting");
    if (config.processes !== "auto" && numbers.length > config.processes) {
      const text =
        "processes beyond --processes run until `flotilla remove` has removed their nodes";
      this.#log.warn({ processes: numbers.slice(config.processes) }, text);
    }
    const warning = memoryWarning(config, numbers.length, memoryLimit());
    if (warning !== null) {
      this.#log.warn({}, warning);
    }
    this.#starting = this.#check().catch((error: unknown) => {
      this.#log.fatal({ error }, "the processes could not start");
      exitProcess(isLasting(error, config) && isManaged() ? finalExitCode : 1);
    });
    this.#startDue();
  }

  async #check(): Promise<void> {
    checkMounts(this.#options.config);
    checkOwner(this.#options.config, this.#log);
    const uncertified = await this.#places.check();
    this.#newcomers = await this.#places.newcomers();
    if (uncertified !== null) {
      const { numbers: processes, reason } = uncertified;
      processes.forEach((number) => this.#states.set(number, { type: "failed" }));
      this.#log.error({ processes }, `${reason}, then reload`);
    }
  }

  /** Stops all processes at once, and then ends this one. Further calls have no effect. */
  async stop(reason: string): Promise<void> {
    if (this.#isStopping) {
      this.#log.info({ signal: reason }, "already stopping");
      return;
    }
    this.#isStopping = true;
    this.#log.info({ reason }, "stopping");
    const limitMs = this.#options.config.shutdownTimeoutMs + killAfterMs;
    const children = this.#children();
    children.forEach((child) => child.end("SIGTERM"));
    systemTimers.after(limitMs, () => {
      this.#log.error({}, "killing the processes that did not stop in time");
      children.forEach((child) => child.end("SIGKILL"));
      systemTimers.after(killedMs, () => void this.#exit(1));
    });
    await this.#manager.stopping(limitMs + killAfterMs);
    const ends = await Promise.all(children.map((child) => child.ended));
    // The signal itself ends a process that has only just begun.
    const orderly = [0, removedExitCode, "SIGTERM", "SIGINT"];
    await this.#exit(ends.every((end) => orderly.includes(end)) ? 0 : 1);
  }

  async #exit(code: number): Promise<void> {
    this.#isStopping = true;
    await Promise.race([Promise.all(this.#relays.values()), pause(systemTimers, lastLinesMs)]);
    exitProcess(code, this.#relays.size > 0);
  }

  #children(): readonly SupervisedChild[] {
    return [...this.#states.values()].flatMap((it) => (it.type === "running" ? it.child : []));
  }

  #numbersIn(type: State["type"]): readonly number[] {
    return [...this.#states].flatMap(([number, state]) => (state.type === type ? number : []));
  }

  #sponsor(): JoinSponsor | null {
    for (const [number, state] of this.#states) {
      const report = state.type === "running" ? state.report : null;
      if (report?.hasEntered === true) {
        return { number, isReader: report.isReader };
      }
    }
    return null;
  }

  #startDue(): void {
    this.#starting = this.#starting.then(async () => {
      for (const number of this.#numbersIn("due")) {
        try {
          const place = await this.#places.of(number, this.#sponsor());
          if (place !== null && !this.#isStopping) {
            this.#run(place);
          }
        } catch (error) {
          this.#ended(number, String(error), 0);
        }
      }
    });
  }

  #run(place: Assignment["place"]): void {
    const { file, env } = this.#options;
    const { logLevel, logFormat, logRequests } = this.#reloaded;
    const startedMs = performance.now();
    const child = new SupervisedChild({
      assignment: {
        place,
        file,
        reloaded: { logLevel, logFormat, logRequests },
        newcomers: this.#newcomers,
      },
      env,
      streams: [this.#outputs.standard, this.#errors],
      lost: this.#outputs.lost.node,
      onReport: (report) => {
        const isNews = report.hasEntered && state.report?.hasEntered !== true;
        state.report = report;
        if (isNews) {
          this.#entered(place.number);
        }
      },
    });
    const state: State & { type: "running" } = { type: "running", child, report: null };
    this.#states.set(place.number, state);
    this.#relays.set(place.number, child.relayed);
    void child.ended.then((how) => this.#ended(place.number, how, performance.now() - startedMs));
  }

  #awaitNoLonger(number: number): void {
    this.#newcomers = this.#newcomers.filter((each) => each !== number);
    this.#children().forEach((child) => child.tell({ newcomers: this.#newcomers }));
  }

  #entered(number: number): void {
    this.#awaitNoLonger(number);
    this.#hasEntered = true;
    this.#startDue();
  }

  #ended(number: number, how: number | string, ranMs: number): void {
    const fields = { process: number, how };
    if (how === removedExitCode) {
      this.#states.set(number, { type: "removed" });
      this.#awaitNoLonger(number);
      this.#setAside(number);
    } else if (this.#isStopping) {
      return;
    } else if (how === finalExitCode) {
      this.#states.set(number, { type: "failed" });
      this.#log.error(
        fields,
        "a process cannot run. Mend the cause above, then reload, or restart if you change a setting",
      );
    } else {
      const pauseMs = restartPauseMs(this.#pausesMs.get(number) ?? 0, ranMs);
      this.#pausesMs.set(number, pauseMs);
      this.#states.set(number, { type: "resting" });
      this.#log.warn({ ...fields, pauseMs }, "a process has ended");
      systemTimers.after(pauseMs, () => this.#makeDue([number]));
    }
    void this.#exitIfOver();
  }

  /** Ends with the exit code of a single node if the start has failed, or if nothing can run. */
  async #exitIfOver(): Promise<void> {
    // Another process may be about to start.
    await this.#starting;
    const isResting = this.#numbersIn("resting").length > 0;
    if (this.#isStopping || this.#children().length > 0 || (isResting && this.#hasEntered)) {
      return;
    }
    if (isResting || this.#numbersIn("failed").length > 0) {
      await this.#exit(!isResting && isManaged() ? finalExitCode : 1);
    } else if (this.#options.config.idleWhenRemoved) {
      // The timer keeps this process alive.
      systemTimers.after(steadyMs, () => void this.#exitIfOver());
    } else {
      await this.#exit(0);
    }
  }

  /** Renames the directory of a removed process, so that the next start does not run it. */
  #setAside(number: number): void {
    if (number > 1) {
      const directory = directoryOfProcess(this.#options.config.data, number);
      const folder = join(dirname(directory), `removed-${number}-${Date.now()}`);
      try {
        renameSync(directory, folder);
        this.#log.info({ process: number, folder }, "the files of a removed process are kept");
      } catch (error) {
        this.#log.error({ directory, error }, "the files of a removed process could not be moved");
      }
    }
  }

  #makeDue(numbers: readonly number[]): void {
    numbers.forEach((number) => this.#states.set(number, { type: "due" }));
    this.#startDue();
  }

  /** Each process checks the new settings itself, and reports the result. */
  async #reload(): Promise<void> {
    this.#children().forEach((child) => child.reload());
    const reading = await this.#options.readAgain();
    if (reading.type === "config") {
      this.#reloaded = reading.config;
      this.#outputs.configure({ level: reading.config.logLevel, format: reading.config.logFormat });
    }
    this.#makeDue(this.#numbersIn("failed"));
  }

  #activity(): Activity {
    const isChecking = [...this.#states.values()].every(({ type }) => type === "due");
    const starting: Activity = { type: "working", text: "starting" };
    const waiting = (text: string): Activity => ({ type: "waiting", text });
    const activities = new Map<number, Activity>();
    for (const [number, state] of this.#states) {
      if (state.type === "running") {
        activities.set(number, state.report?.activity ?? starting);
      } else if (state.type === "due") {
        activities.set(
          number,
          isChecking || this.#hasEntered ? starting : waiting("waits for the cluster"),
        );
      } else if (state.type !== "removed") {
        activities.set(number, waiting("has ended; see the log"));
      }
    }
    return activityOfAll(activities);
  }
}
