import { open, stat } from "node:fs/promises";
import { join } from "node:path";
import { settingsTable } from "../../base/config/config.ts";
import { startFiles } from "../../base/config/paths.ts";
import { readSettings } from "../../base/config/read-settings.ts";
import { readSettingsFile } from "../../base/config/settings-file.ts";
import { authoritiesVariable, type Environment } from "../../base/config/variables.ts";
import { systemTimers } from "../../base/runtime/timers.ts";

const patienceMs = 5000;

/**
 * Tests the files that a reload will read, because reading from a dead mount would block the whole
 * process. It tests one file at a time, so that the database keeps its threads.
 */
export class FileProbe {
  readonly #flags: readonly string[];
  readonly #env: Environment;
  #running: Promise<void> | null = null;
  #path = "";

  constructor(flags: readonly string[], env: Environment) {
    this.#flags = flags;
    this.#env = env;
  }

  /** Resolves to a file whose access times out, or to null. A missing file does not count. */
  silentFile(): Promise<string | null> {
    const running = (this.#running ??= this.#tryAll().finally(() => (this.#running = null)));
    return new Promise((resolve, reject) => {
      const timer = systemTimers.after(patienceMs, () => resolve(this.#path));
      running.then(() => resolve(null), reject).finally(() => timer.cancel());
    });
  }

  async #tryAll(): Promise<void> {
    const read = (variables = {}) =>
      readSettings(settingsTable, [], this.#flags, this.#env, variables).values;
    const file = read().get("config");
    await this.#try(file);
    const variables =
      typeof file === "string" ? readSettingsFile(file, settingsTable).variables : {};
    const values = read(variables);
    const certificates = [values.get("tlsDir"), values.get("httpTlsDir")]
      .filter((folder) => typeof folder === "string")
      .flatMap((folder) => ["tls.crt", "tls.key", "ca.crt"].map((name) => join(folder, name)));
    const others = [...startFiles, "auditLog"].map((name) => values.get(name));
    for (const path of [...others, ...certificates, variables[authoritiesVariable]]) {
      await this.#try(path);
    }
  }

  async #try(path: unknown): Promise<void> {
    if (typeof path !== "string") {
      return;
    }
    this.#path = path;
    try {
      // The system may answer `stat` from its cache. A pipe must not be opened.
      if ((await stat(path)).isFile()) {
        const file = await open(path);
        await file.read(Buffer.alloc(1), 0, 1, 0).finally(() => file.close());
      }
    } catch {
      // The reload reports this failure itself.
    }
  }
}
