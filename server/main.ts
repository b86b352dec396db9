#!/usr/bin/env node
import { readFileSync } from "node:fs";
import { enableCompileCache } from "node:module";
import { NodeId } from "../cluster/types.ts";
import { readConfig } from "./config/config.ts";
import { deprecationWarnings } from "./config/deprecated.ts";
import { tuneEngine, warmUpQuickly } from "./runtime/engine.ts";
import { createLog } from "./runtime/log.ts";
import { systemTimers } from "./runtime/timers.ts";

tuneEngine();

// Must run before the import of the large modules below. It halves the duration of later starts.
enableCompileCache();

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
  if (join.length > 0) {
    warmUpQuickly(systemTimers);
  }
  // A node that joins might not know its id yet.
  const name = isNamed || join.length === 0 ? settings.nodeId : NodeId("new");
  let log = createLog({ node: name, level, format });
  deprecationWarnings(settings.given).forEach((warning) => log.warn({}, warning));
  const die = (error: unknown, what: string): void => {
    log.fatal({ error }, what);
    process.exit(1);
  };
  process.on("uncaughtException", (error) => die(error, "unexpected error: the node stops"));
  process.on("unhandledRejection", (error) => die(error, "unexpected error: the node stops"));
  const { identify } = await import("./member/identify.ts");
  const config = await identify(settings, log).catch((error: unknown) =>
    die(error, "the node could not start"),
  );
  if (!config) {
    return;
  }
  log = createLog({ node: config.nodeId, level, format });
  const { Node } = await import("./node.ts");
  const node = await Node.start(config, log, version, (error) =>
    die(error, "the node can no longer keep its promises and stops"),
  ).catch((error: unknown) => die(error, "the node could not start"));
  if (!node) {
    return;
  }
  const stop = (reason: string): void => {
    log.info({ reason }, "stopping");
    const timer = systemTimers.after(config.shutdownTimeoutMs + stopGraceMs, () =>
      die(null, "the node did not stop in time"),
    );
    node.stop().then(
      () => {
        timer.cancel();
        process.exit(0);
      },
      (error: unknown) => die(error, "the node could not stop in order"),
    );
  };
  void node.removed.then(() => stop("removed from the cluster"));
  process.on("SIGTERM", stop);
  process.on("SIGINT", stop);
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
