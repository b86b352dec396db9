import { createHash } from "node:crypto";
import { constants, existsSync, readFileSync } from "node:fs";
import { access, appendFile } from "node:fs/promises";
import { dirname } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { ClusterSecret } from "../../../cluster/transport/cluster-secret.ts";
import { readKeyFile } from "../../../storage/backup/files/encryption.ts";
import { readBootstrapToken } from "../../base/config/bootstrap-token.ts";
import { openCertificates, uncertifiedProcesses } from "../../base/config/certificates.ts";
import { type Config, type ConfigReading, settingsTable } from "../../base/config/config.ts";
import { blame, isStream, startFiles } from "../../base/config/paths.ts";
import { processNumbers } from "../../base/config/processes.ts";
import { flagOf } from "../../base/config/setting-kinds.ts";
import { type Environment, libraryVariables } from "../../base/config/variables.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { Outputs } from "./outputs.ts";

/** The settings that a running node can change. */
const reloadable: readonly string[] = ["logLevel", "logFormat", "logRequests"];

/** Applies new readings of the settings, and reports what the next start would do with them. */
export class Reloader {
  /** The settings in force, without the id that the node may learn during its start. */
  settings: Config;
  /** The end of the service's status, if the last reload has left work for the operator. */
  notice = "";
  readonly #outputs: Outputs;
  readonly #isFirst: boolean;
  #started: { readonly config: Config; readonly digests: readonly string[] } | null = null;
  #reloads = 0;

  /** `isFirst` says whether this is process 1, which checks the settings for the whole machine. */
  constructor(settings: Config, outputs: Outputs, isFirst = true) {
    this.#isFirst = isFirst;
    this.settings = settings;
    this.#outputs = outputs;
  }

  /** Notes the id and the files with which the node starts. */
  starting(config: Config): void {
    this.#started = { config, digests: startFiles.map((name) => digestOf(config[name])) };
  }

  /**
   * Applies a reading to the log. If any setting or file is wrong, nothing changes. `env` is the
   * environment that the reading has completed.
   */
  async reload(coming: Promise<ConfigReading>, env: Environment): Promise<void> {
    const [number, outputs] = [++this.#reloads, this.#outputs];
    const reading = await coming;
    const lines = reading.type === "errors" ? reading.lines : [];
    const problems = reading.type === "config" ? await this.#problemsOf(reading.config) : lines;
    if (number !== this.#reloads) {
      return;
    }
    // The operator has asked for the result, so no level hides it.
    outputs.configure({ level: "info" });
    if (reading.type === "config" && problems.length === 0) {
      this.#apply(reading.config, env);
    } else {
      const text = "the settings are wrong, and the next start would fail; none changed";
      outputs.log.error({ problems }, text);
      this.notice = `; the next start would fail: ${problems[0]}`;
    }
    outputs.configure({ level: this.settings.logLevel });
  }

  #apply(config: Config, env: Environment): void {
    const { log } = this.#outputs;
    const before = new Map(Object.entries(this.settings));
    const changed = Object.entries(config)
      .filter(
        ([name, value]) => name in settingsTable && !isDeepStrictEqual(value, before.get(name)),
      )
      .map(([name]) => name);
    const applied = changed.filter((name) => reloadable.includes(name));
    const rewritten = startFiles.filter((name, at) => {
      const digest = this.#started?.digests[at];
      return digest && !changed.includes(name) && digest !== digestOf(config[name]);
    });
    const settings = [
      ...changed.filter((name) => !applied.includes(name)).map((name) => `--${flagOf(name)}`),
      ...rewritten.map((name) => `the content of --${flagOf(name)}`),
      ...libraryVariables.filter((name) => env[name] !== process.env[name]),
    ];
    const { logLevel, logFormat, logRequests } = config;
    this.settings = { ...this.settings, logLevel, logFormat, logRequests };
    this.#outputs.configure({ format: logFormat });
    // The lines name no values, so that they cannot show a secret.
    log.info({ changed: applied.map((name) => `--${flagOf(name)}`) }, "reloaded the settings");
    if (settings.length > 0) {
      log.warn({ settings }, "these settings have changed, and need a restart");
    }
    this.notice = settings.length > 0 ? `; needs a restart for ${settings.join(", ")}` : "";
  }

  /** Reads the files of the settings as a start does. Resolves to the failures. */
  async #problemsOf(config: Config): Promise<readonly string[]> {
    const { log } = this.#outputs;
    const own = this.#started?.config.data === config.data ? this.#started.config.nodeId : null;
    const nodeId = config.isNamed ? config.nodeId : own;
    const results = await Promise.allSettled([
      // The certificate of a node can be checked only against its id.
      openCertificates(nodeId === null ? { ...config, tlsDir: null } : { ...config, nodeId }, log),
      nodeId !== null && this.#isFirst
        ? uncertifiedProcesses({ ...config, nodeId }, processNumbers(config), log).then(
            (lack) => lack && Promise.reject(new Error(lack.reason)),
          )
        : null,
      ...Object.entries(readersOf(log)).map(async ([name, read]) => {
        const path = config[name as keyof ReturnType<typeof readersOf>];
        return path === null || isStream(path) ? null : read(path).catch(blame(name));
      }),
    ]);
    const failures = results.flatMap((it) =>
      it.status === "rejected" ? [it.reason as Error] : [],
    );
    return [
      ...(own === null || own === nodeId ? [] : [`${config.data} belongs to node ${own}`]),
      ...failures.map(({ message, cause }) =>
        cause instanceof Error && !message.includes(cause.message)
          ? `${message}: ${cause.message}`
          : message,
      ),
    ];
  }
}

function readersOf(log: Log) {
  return {
    clusterSecretFile: (path: string) => ClusterSecret.read(path),
    bootstrapTokenFile: (path: string) =>
      readBootstrapToken({ bootstrapTokenFile: path, recoverAdministrator: false }, log),
    backupKeyFile: readKeyFile,
    auditLog: async (path: string) =>
      path === "-" ||
      (existsSync(path) ? appendFile(path, "") : access(dirname(path), constants.W_OK)),
  };
}

/** Returns a hash of a file, or "" if there is none to compare. */
function digestOf(path: string | null): string {
  try {
    return path === null || isStream(path)
      ? ""
      : createHash("sha256").update(readFileSync(path)).digest("hex");
  } catch {
    return "";
  }
}
