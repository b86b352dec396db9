import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { limits } from "../support/limits.ts";
import { run, runWell } from "../support/run.ts";
import { root } from "../tiers.ts";

/** The commit of a release, and its highest feature level. */
export interface Release {
  readonly commit: string;
  readonly featureLevel: number;
}

/** The previous release, 0.8.0. */
export const previousRelease: Release = { commit: "074baaaf", featureLevel: 8 };

/** The name of the previous release's files in test/releases/recorded. */
export const previousRecording = "0.8.0";

/** Release 0.5.0, which can neither name the start of a job nor requeue a single one. */
export const releaseWithoutJobStarts: Release = { commit: "56d4cbed", featureLevel: 6 };

/** Release 0.1.0, which has no transactions over shards, and whose ring never changes. */
export const olderRelease: Release = { commit: "5aaf3e4c", featureLevel: 2 };

/**
 * Unpacks a release into an empty directory, and resolves to the main file of its node.
 * It uses the packages of this version. Resolves to null if this copy lacks the release's commit.
 */
export async function unpackRelease(
  { commit }: { readonly commit: string },
  directory: string,
): Promise<string | null> {
  const options = { cwd: root, timeoutMs: limits.settleMs };
  if ((await run("git", ["cat-file", "-e", commit], options)).code !== 0) {
    return null;
  }
  const archive = join(directory, "release.tar");
  await runWell("git", ["archive", `--output=${archive}`, commit], options);
  await runWell("tar", ["-xf", archive, "-C", directory], options);
  await symlink(join(root, "node_modules"), join(directory, "node_modules"));
  return join(directory, "server/main.ts");
}
