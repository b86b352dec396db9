// npm runs this file in a clone after `npm ci`, and before it installs a git URL in another
// project. Only the second case needs dist/, because a clone builds its own bundles.
import { existsSync, mkdirSync, realpathSync, unlinkSync } from "node:fs";
import { join } from "node:path";
import { root } from "./lib/compile.mjs";

const { env } = process;

/**
 * Works around a bug of `npm install --global <git URL>`. npm runs `npm install` in a temporary
 * clone, and passes --global on to it. This replaces the folder of the package by a link to the
 * clone, which npm deletes at the end. So this function turns the link into a folder again.
 *
 * The folder must still be empty at that time. `bundleDependencies` in package.json ensures this,
 * because npm unpacks a package with a bundle before its dependencies.
 */
function restoreGlobalFolder() {
  const library = process.platform === "win32" ? "" : "lib";
  const folder = join(env.npm_config_global_prefix, library, "node_modules", env.npm_package_name);
  if (folder !== root && existsSync(folder) && realpathSync(folder) === root) {
    unlinkSync(folder);
    mkdirSync(folder);
  }
}

const isTemporaryClone = env._PACOTE_NO_PREPARE_ !== undefined;
const project = env.npm_config_local_prefix;
if (isTemporaryClone && env.npm_config_global === "true") {
  restoreGlobalFolder();
} else if (project === undefined || realpathSync(project) !== root) {
  await import("./build.mjs");
}
