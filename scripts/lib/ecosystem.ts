import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";

const cache = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");

/** Returns the path at which `scripts/install-ecosystem.sh` puts a program of a package. */
export function pathOf(name: string, program = name): string {
  return join(cache, "flotilla", "ecosystem", name, "bin", program);
}

/** Like `pathOf`, but falls back to the program on the PATH. */
export function commandOf(name: string, program = name): string {
  const path = pathOf(name, program);
  return existsSync(path) ? path : program;
}

/** Returns the version of a package's program, or null if it is not installed. */
export function versionOf(name: string): string | null {
  const { status, stdout } = spawnSync(commandOf(name), ["--version"], { encoding: "utf8" });
  return status === 0 ? (/\d[\d.]*/.exec(stdout)?.[0] ?? null) : null;
}
