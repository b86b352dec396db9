import { readFileSync } from "node:fs";
import { NodeId } from "../cluster/types.ts";
import { type Config, readConfig } from "./base/config/config.ts";
import { deprecationWarnings } from "./base/config/deprecated.ts";
import { isRemoval, rejoinText } from "./node/membership/refusal.ts";
import type { Node } from "./node.ts";
import { warmUpQuickly } from "./base/runtime/engine.ts";
import { createLog, type Log } from "./base/runtime/log.ts";
import { systemTimers } from "./base/runtime/timers.ts";

/**
 * Handles SIGTERM and SIGINT. Without a handler, process 1 of a container would ignore them. A node
 * that is still starting has no requests to finish, so it exits at once.
 */
let onSignal: (signal: string) => void = () => process.exit(0);
process.on("SIGTERM", (signal) => onSignal(signal));
process.on("SIGINT", (signal) => onSignal(signal));

/**
 * If the node has not stopped this long after `shutdownTimeoutMs`, the process exits with an error.
 */
const stopGraceMs = 5000;

async function main(): Promise<void> {
  const version = packageVersion();
  const reading = readConfig(process.argv.slice(2), process.env, version);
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
  const { config: settings } = reading;
  const { isNamed, join, logLevel: level, logFormat: format } = settings;
  // A node that joins might not know its id yet.
  const name = isNamed || join.length === 0 ? settings.nodeId : NodeId("new");
  let log = createLog({ node: name, level, format });
  [...deprecationWarnings(settings.given), ...reading.warnings].forEach((it) => log.warn({}, it));
  exitAtSignal(() => log);
  const onUnexpected = (error: unknown) => die(log, error, "unexpected error: the node stops");
  process.on("uncaughtException", onUnexpected);
  process.on("unhandledRejection", onUnexpected);
  const { identify } = await import("./node/membership/identify.ts");
  const config = await identify(settings, log).catch((error: unknown) =>
    die(log, error, "the node could not start"),
  );
  log = createLog({ node: config.nodeId, level, format });
  // V8 uses cached code only with the options that it was compiled with, so all nodes load their
  // modules before their options begin to differ.
  await import("./node.ts");
  if (join.length > 0) {
    warmUpQuickly(systemTimers);
  }
  await run(config, log, version);
}

/** Runs the node until a signal arrives, or until the cluster has removed it. */
async function run(config: Config, log: Log, version: string): Promise<void> {
  const removed = Promise.withResolvers<void>();
  const onFatal = (error: unknown, what: string): null => {
    if (!config.idleWhenRemoved || !isRemoval(error)) {
      die(log, error, what);
    }
    removed.resolve();
    return null;
  };
  const { Node } = await import("./node.ts");
  const node = await Node.start(config, log, version, (error) =>
    onFatal(error, "the node can no longer keep its promises and stops"),
  ).catch((error: unknown) => onFatal(error, "the node could not start"));
  let isEnding = false;
  onSignal = (reason) => {
    isEnding = true;
    void stop(node, reason, config, log).then(() => process.exit(0));
  };
  void node?.damaged.then(async () => {
    // The check at the start removes the damaged files, and the other nodes restore their data.
    await stop(node, "starting again to repair a damaged file", config, log);
    if (!isEnding) {
      exitAtSignal(() => log);
      await run(config, log, version);
    }
  });
  void node?.removed.then(removed.resolve);
  void removed.promise.then(async () => {
    isEnding = true;
    await stop(node, "removed from the cluster", config, log);
    if (!config.idleWhenRemoved) {
      log.info({}, `this node was removed from its cluster. ${rejoinText}`);
      process.exit(0);
    }
    log.warn(
      {},
      `this node was removed from its cluster, and idles until you stop it. ${rejoinText}`,
    );
    onSignal = () => process.exit(0);
    idle();
  });
}

function exitAtSignal(log: () => Log): void {
  onSignal = (reason) => {
    log().info({ reason }, "stopping before the node has started");
    process.exit(0);
  };
}

/** Stops the node in order. Ends the process with an error if that fails or takes too long. */
async function stop(node: Node | null, reason: string, config: Config, log: Log): Promise<void> {
  log.info({ reason }, "stopping");
  const timer = systemTimers.after(config.shutdownTimeoutMs + stopGraceMs, () =>
    die(log, null, "the node did not stop in time"),
  );
  await node?.stop().catch((error: unknown) => die(log, error, "the node could not stop in order"));
  timer.cancel();
}

/** Keeps the process alive. */
function idle(): void {
  systemTimers.after(3_600_000, idle);
}

function die(log: Log, error: unknown, what: string): never {
  log.fatal({ error }, what);
  process.exit(1);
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

await main();
