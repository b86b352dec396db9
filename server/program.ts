import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { exitProcess } from "../cluster/daemon/exit.ts";
import {
  type Activity,
  finalExitCode,
  isManaged,
  ServiceManager,
} from "../cluster/daemon/service-manager.ts";
import { handleSignals } from "../cluster/daemon/signals.ts";
import { NodeId } from "../cluster/types.ts";
import { parseTarget } from "../storage/backup/targets/open-target.ts";
import { LostFile } from "../storage/directory/lost-file.ts";
import { removalMarkOf } from "../storage/directory/process-directories.ts";
import { budgetsOf, memoryWarning } from "./base/config/budgets.ts";
import { type Config, type ConfigReading, readConfig } from "./base/config/config.ts";
import { linkDefaultData } from "./base/config/default-data.ts";
import { processNumbers } from "./base/config/processes.ts";
import type { SettingsFile } from "./base/config/settings-file.ts";
import type { Environment } from "./base/config/variables.ts";
import { isRemoval, MembershipRefusal, rejoinText } from "./node/membership/refusal.ts";
import { enteringActivity } from "./node/process/activity.ts";
import { withTokenFile, writeContact } from "./node/process/contact.ts";
import { Outputs } from "./node/process/outputs.ts";
import { FileProbe } from "./node/process/file-probe.ts";
import { Reloader } from "./node/process/reload.ts";
import {
  checkMounts,
  checkOwner,
  explained,
  isLasting,
  mayAdviseMove,
} from "./node/process/start-failures.ts";
import type * as Supervised from "./node/process/supervised.ts";
import type { NodeProcess, NodeControls } from "./node-process.ts";
import type { Log } from "./base/runtime/log.ts";
import { memoryLimit } from "./base/runtime/machine-limits.ts";
import { soon, systemTimers } from "./base/runtime/timers.ts";

/**
 * Handles SIGTERM and SIGINT. Without a handler, process 1 of a container would ignore them. A node
 * that is still starting has no requests to finish, so it exits at once.
 */
let onSignal: (signal: string) => void = () => exitProcess(0);
process.on("SIGTERM", (signal) => onSignal(signal));
process.on("SIGINT", (signal) => onSignal(signal));

/** The process exits with an error if it still runs this long after `shutdownTimeoutMs`. */
const stopGraceMs = 5000;
const version = packageVersion();
/** The environment without the variables that the settings file adds to it. */
const givenEnvironment = { ...process.env };
/** A supervisor puts this flag before the settings. Its value is only for readers of `ps`. */
const isSupervised = process.send !== undefined && /^--supervised=/.test(process.argv[2] ?? "");
const flags = process.argv.slice(isSupervised ? 3 : 2);
const fileProbe = new FileProbe(flags, givenEnvironment);

/** The connection of a process to its supervisor. */
type Supervision = typeof Supervised & Supervised.Assignment;

/** Runs a node or a supervisor. Calls `keepCode` when the start of a node has compiled its code. */
export async function main(keepCode: () => void): Promise<void> {
  const supervised = isSupervised ? await import("./node/process/supervised.ts") : null;
  const supervision = supervised && { ...supervised, ...(await supervised.receiveAssignment()) };
  const reading = readSettings(process.env, supervision, supervision?.file);
  if (reading.type === "print") {
    console.log(reading.text);
    return;
  }
  if (reading.type === "errors") {
    console.error(reading.lines.join("\n"));
    console.error("flotilla cannot start with these settings; --help lists them all");
    process.exitCode = 2;
    return;
  }
  // Other users get no access to new files. The group keeps what the operator's mask gives it,
  // because a volume of Kubernetes may be shared through its group.
  process.umask(process.umask(0o077) | 0o007);
  const { config, file, warnings } = reading;
  const numbers = supervision === null ? processNumbers(config) : [];
  if (numbers.length <= 1) {
    const program = new Program({ ...config, ...supervision?.reloaded }, supervision);
    const lack = supervision === null ? memoryWarning(config, 1, memoryLimit()) : null;
    await program.start(lack === null ? warnings : [...warnings, lack], keepCode);
    return;
  }
  const { ProcessSupervisor } = await import("./node/process/supervisor.ts");
  const readAgain = () => readSettingsAgain({ ...givenEnvironment }, null);
  const supervisor = new ProcessSupervisor({
    config,
    file,
    numbers,
    env: givenEnvironment,
    readAgain,
  });
  onSignal = (signal) => void supervisor.stop(signal);
  supervisor.start();
}

/** Reads the settings of this process. `file` takes the place of the settings file. */
function readSettings(
  env: Environment,
  supervision: Supervision | null,
  file?: SettingsFile,
): ConfigReading {
  const reading = readConfig(flags, env, version, file);
  if (reading.type !== "config") {
    return reading;
  }
  const config = supervision?.settingsOfProcess(reading.config, supervision.place) ?? {
    ...reading.config,
    ...budgetsOf(reading.config, 1, memoryLimit()),
  };
  return { ...reading, config };
}

/** Reads the settings after SIGHUP. A file in a dead mount is an error, and blocks nothing. */
async function readSettingsAgain(
  env: Environment,
  supervision: Supervision | null,
): Promise<ConfigReading> {
  const silent = await fileProbe.silentFile();
  return silent === null
    ? readSettings(env, supervision)
    : { type: "errors", lines: [`${silent} does not answer: is its mount dead?`] };
}

/** Runs a node, and connects it to the signals, the outputs and the service manager. */
class Program {
  readonly #outputs: Outputs;
  readonly #log: Log;
  readonly #manager: ServiceManager;
  readonly #reloader: Reloader;
  readonly #supervision: Supervision | null;
  #node: NodeControls = without({ type: "working", text: "starting" });
  #isEnding = false;
  /** Whether the last node has stopped in order, so that LevelDB has no work left. */
  #isClosed = false;

  constructor(settings: Config, supervision: Supervision | null) {
    this.#supervision = supervision;
    const { isNamed, join, logLevel: level, logFormat: format } = settings;
    // A node that joins might not know its id yet.
    const node = isNamed || join.length === 0 ? settings.nodeId : NodeId("new");
    this.#outputs = new Outputs({ node, level, format }, settings.auditLog);
    this.#log = this.#outputs.log;
    this.#reloader = new Reloader(settings, this.#outputs, !this.#isFurther);
    const activity = (): Activity => {
      const { type, text } = this.#node.activity();
      return { type, text: text + this.#reloader.notice };
    };
    supervision?.keepReporting(() => ({
      activity: activity(),
      hasEntered: this.#node.hasEntered(),
      isReader: this.#node.isReader(),
    }));
    this.#manager = new ServiceManager({
      activity,
      onWaiting: (state) =>
        this.#log.info({ state }, "the service has started, but does not serve"),
      onFailure: (reason) => this.#log.warn({ reason }, "the service manager cannot be notified"),
    });
  }

  get #settings(): Config {
    return this.#reloader.settings;
  }

  /** Whether this is one of the processes after the first, which have folders of its directory. */
  get #isFurther(): boolean {
    return (this.#supervision?.place.number ?? 1) > 1;
  }

  async start(warnings: readonly string[], keepCode: () => void): Promise<void> {
    const settings = this.#settings;
    const log = this.#log;
    this.#exitAtSignal();
    handleSignals(
      () => this.#reload(),
      (signal) => log.info({ signal }, "ignoring a signal"),
    );
    const places = { data: resolve(settings.data), backups: targetOf(settings) };
    log.info({ version, memoryBudget: settings.memoryBudget, ...places }, "starting");
    warnings.forEach((it) => log.warn({}, it));
    const onUnexpected = (error: unknown) => this.#die(error, "unexpected error: the node stops");
    process.on("uncaughtException", onUnexpected);
    process.on("unhandledRejection", onUnexpected);
    try {
      checkMounts(settings);
      checkOwner(settings, log);
      if (!this.#isFurther) {
        await linkDefaultData(settings);
      }
    } catch (error) {
      this.#die(explained(error, settings), "the node could not start", isLasting(error, settings));
    }
    this.#markRemoval(false);
    const { identify } = await import("./node/membership/identify.ts");
    const starting = this.#node;
    this.#node = settings.join.length > 0 ? without(enteringActivity(settings, [])) : starting;
    const config = await identify(settings, log).catch((error: unknown) =>
      this.#die(explained(error, settings), "the node could not start", isLasting(error, settings)),
    );
    this.#node = starting;
    this.#outputs.configure({ node: config.nodeId });
    await this.#run(withTokenFile(config));
    keepCode();
  }

  /** Runs the node until a signal arrives, or until the cluster has removed it. */
  async #run(config: Config): Promise<void> {
    const removed = Promise.withResolvers<void>();
    const onFatal = (error: unknown, what: string, isFinal: boolean): null => {
      if (!(config.idleWhenRemoved || rejoins(config) || isSupervised) || !isRemoval(error)) {
        this.#die(error, what, isFinal);
      }
      removed.resolve();
      return null;
    };
    this.#isClosed = false;
    this.#reloader.starting(config);
    const { NodeProcess } = await import("./node-process.ts");
    const node = await NodeProcess.start(config, {
      version,
      outputs: this.#outputs,
      logsRequests: () => this.#settings.logRequests,
      newProcesses: () =>
        this.#supervision?.joiningIds(this.#supervision.place.firstId ?? config.nodeId) ?? [],
      onControls: (controls) => (this.#node = controls),
      onFatal: (error) => {
        if ("syscall" in error && error.syscall === "listen") {
          const named = explained(error, config);
          this.#die(named, "the shared port could not be opened", isLasting(error, config));
        }
        const what = "the node can no longer keep its promises and stops";
        const isFinal = error instanceof LostFile && error.isFinal;
        onFatal(error, what, isFinal || error instanceof MembershipRefusal);
      },
    }).catch((error: unknown) =>
      onFatal(explained(error, config), "the node could not start", isLasting(error, config)),
    );
    if (this.#isEnding) {
      return;
    }
    onSignal = (reason) => this.#exitAfter(this.#stop(node, reason));
    if (node !== null) {
      this.#makeFindable(config, node);
      void this.#startAgainWhenDue(node, config);
    }
    void node?.removed.then(removed.resolve);
    void removed.promise.then(() => this.#leave(node, config));
  }

  async #startAgainWhenDue(node: NodeProcess, config: Config): Promise<void> {
    const reason = await Promise.race([
      // The check at the start removes the damaged files, and the other nodes restore their data.
      node.damaged.then(() => "starting again to repair a damaged file"),
      node.outdated.then(() => "starting again without the replicas of an old copy"),
    ]);
    await this.#stop(node, reason);
    if (!this.#isEnding) {
      this.#exitAtSignal();
      await this.#run(config);
    }
  }

  /** Lets other programs find the node. */
  #makeFindable(config: Config, { url }: NodeProcess): void {
    writeContact(config, url).catch((error: unknown) =>
      this.#log.warn({ error }, "the address of the node cannot be written to --runtime-dir"),
    );
  }

  async #leave(node: NodeProcess | null, config: Config): Promise<void> {
    this.#isEnding = true;
    await this.#stop(node, "removed from the cluster");
    if (rejoins(config)) {
      const { setAside } = await import("../storage/directory/new-directory.ts");
      const folder = await setAside(config.data).catch((error: unknown) =>
        this.#die(error, "the files of the removed node could not be moved aside"),
      );
      this.#log.info({ folder }, "this node was removed, and joins as a new one at its next start");
      this.#exitAfter(Promise.resolve());
      return;
    }
    this.#markRemoval(true);
    if (!this.#settings.idleWhenRemoved) {
      const advice = this.#isFurther ? "" : `. ${rejoinText}`;
      this.#log.info(this.#caution(true), `this node was removed from its cluster${advice}`);
      this.#exitAfter(Promise.resolve(), this.#supervision?.removedExitCode);
      return;
    }
    const text = "this node was removed from its cluster, and idles until you stop it";
    this.#log.warn(this.#caution(true), `${text}. ${rejoinText}`);
    this.#node = without({ type: "waiting", text });
    onSignal = () => this.#exitAfter(Promise.resolve());
    idle();
  }

  /** Tells the health check of the image whether the other processes go on without process 1. */
  #markRemoval(isRemoved: boolean): void {
    if (this.#supervision?.place.number === 1) {
      const path = removalMarkOf(this.#settings.data);
      try {
        if (isRemoved) {
          writeFileSync(path, "");
        } else {
          rmSync(path, { force: true });
        }
      } catch (error) {
        this.#log.warn({ path, error }, "the mark for the health check cannot be changed");
      }
    }
  }

  #reload(): void {
    const log = this.#log;
    log.info({ signal: "SIGHUP" }, "reloading");
    const env = { ...givenEnvironment };
    void this.#reloader.reload(readSettingsAgain(env, this.#supervision), env);
    this.#node.reloadCertificates();
    this.#outputs
      .openAudit()
      .catch((error: unknown) => log.error({ error }, "the audit log cannot be opened"));
  }

  #exitAtSignal(): void {
    onSignal = (reason) => {
      this.#log.info({ reason }, "stopping before the node has started");
      this.#exitAfter(Promise.resolve());
    };
  }

  /**
   * Ends the process when `stopped` resolves. A further signal is ignored, because Ctrl-C often
   * arrives twice: from the terminal, and through the program that has started the node.
   */
  #exitAfter(stopped: Promise<void>, code = 0): void {
    this.#isEnding = true;
    onSignal = (signal) => this.#log.info({ signal }, "already stopping");
    const told = this.#manager.stopping(this.#settings.shutdownTimeoutMs + 2 * stopGraceMs);
    // Until its turn is over, Node.js lists the request that has ended the wait as still running.
    void Promise.all([stopped, told]).then(() => soon(() => exitProcess(code, this.#isClosed)));
  }

  /** Stops the node in order. Ends the process with an error if that fails or takes too long. */
  async #stop(node: NodeProcess | null, reason: string): Promise<void> {
    this.#log.info({ reason }, "stopping");
    this.#node = without({ type: "working", text: reason });
    const timer = systemTimers.after(this.#settings.shutdownTimeoutMs + stopGraceMs, () =>
      this.#die(null, "the node did not stop in time"),
    );
    await node
      ?.stop()
      .catch((error: unknown) => this.#die(error, "the node could not stop in order"));
    timer.cancel();
    this.#isClosed = true;
  }

  /** `isFinal` says that a restart would not help. */
  #die(error: unknown, what: string, isFinal = false): never {
    this.#log.fatal({ error, ...this.#caution(mayAdviseMove(error)) }, what);
    exitProcess(isFinal && (isManaged() || isSupervised) ? finalExitCode : 1);
  }

  /** Returns the fields for a message that may advise moving the directory of process 1. */
  #caution(advisesMove: boolean): { readonly caution?: string } {
    return isSupervised && !this.#isFurther && advisesMove
      ? {
          caution:
            "if you move the directory, move everything except the folder `processes`, which holds other nodes",
        }
      : {};
  }
}

/** A founder cannot join again, because it would ask to replace a member that no longer exists. */
function rejoins({ rejoinWhenRemoved, join }: Config): boolean {
  return rejoinWhenRemoved && join.length > 0;
}

/** Returns the controls for a time in which no node runs. */
function without(activity: Activity): NodeControls {
  return {
    activity: () => activity,
    hasEntered: () => false,
    isReader: () => false,
    reloadCertificates: () => {},
  };
}

/** Returns the backup target for the log. The settings refuse an address with credentials. */
function targetOf({ backupTarget: target }: Config): string {
  return target === null ? "none" : parseTarget(target) === null ? resolve(target) : target;
}

/** Keeps the process alive. */
function idle(): void {
  systemTimers.after(3_600_000, idle);
}

function packageVersion(): string {
  // package.json is one level above the sources and two levels above the compiled files.
  for (const path of ["../package.json", "../../package.json"]) {
    try {
      const text = readFileSync(new URL(path, import.meta.url), "utf8");
      return String(JSON.parse(text).version);
    } catch {
      // There is no package.json at this path. Try the next path.
    }
  }
  return "unknown";
}
