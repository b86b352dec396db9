import { isDeepStrictEqual } from "node:util";
import { type Config, type ConfigReading, settingsTable } from "../../base/config/config.ts";
import { flagOf } from "../../base/config/setting-kinds.ts";
import { type Environment, libraryVariables } from "../../base/config/variables.ts";
import type { Outputs } from "./outputs.ts";

/** The settings that a running node can change. */
const reloadable: readonly string[] = ["logLevel", "logFormat", "logRequests"];

/**
 * Applies a new reading to the log, and reports the changes. Returns the settings that are in force
 * now. If any setting is wrong, nothing changes. `env` is the environment that the reading has
 * completed.
 */
export function reloadSettings(
  inForce: Config,
  reading: ConfigReading,
  env: Environment,
  outputs: Outputs,
): Config {
  const { log } = outputs;
  if (reading.type !== "config") {
    const problems = reading.type === "errors" ? reading.lines : [];
    log.error({ problems }, "the settings are wrong, and the next start would fail; none changed");
    return inForce;
  }
  const before = new Map(Object.entries(inForce));
  const changed = Object.entries(reading.config)
    .filter(([name, value]) => name in settingsTable && !isDeepStrictEqual(value, before.get(name)))
    .map(([name]) => name);
  const applied = changed.filter((name) => reloadable.includes(name));
  const settings = [
    ...changed.filter((name) => !applied.includes(name)).map((name) => `--${flagOf(name)}`),
    ...libraryVariables.filter((name) => env[name] !== process.env[name]),
  ];
  const { logLevel, logFormat, logRequests } = reading.config;
  outputs.configure({ level: logLevel, format: logFormat });
  // The lines name no values, so that they cannot show a secret.
  log.info({ changed: applied.map((name) => `--${flagOf(name)}`) }, "reloaded the settings");
  if (settings.length > 0) {
    log.warn({ settings }, "these settings have changed, and need a restart");
  }
  return { ...inForce, logLevel, logFormat, logRequests };
}
