import { existsSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { leaveEngine, whyNoContainers } from "../ops/support/compose-cluster.ts";
import { runWell } from "../ops/support/run.ts";
import { root } from "../tiers.ts";

/** The commit of release 0.2.0. */
export const previousCommit = "71e48ee9";

/** The tags of the images in the repository `flotilla`. No image has the tag `missing`. */
export const tags = {
  previous: "kubernetes-0.2.0",
  current: "kubernetes-current",
  pause: "kubernetes-pause",
  missing: "kubernetes-missing",
};

const baseImage = "node:24-bookworm-slim";
const options = { cwd: root, timeoutMs: 900_000 };

/** Builds all images into `images.tar` in a directory. Without `commit`, uses the working tree. */
export async function buildImages(directory: string, commit: string | null): Promise<void> {
  const reason = await whyNoContainers();
  if (reason !== null) {
    throw new Error(reason);
  }
  try {
    await runWell(join(root, "scripts/container-engine.sh"), ["image", baseImage], options);
    const pause = join(directory, "pause");
    await mkdir(pause);
    const holdsPod = `FROM ${baseImage}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n`;
    await writeFile(join(pause, "Dockerfile"), holdsPod);
    const contexts = new Map([
      [`flotilla:${tags.pause}`, pause],
      [`flotilla:${tags.previous}`, await unpack(previousCommit, join(directory, "previous"))],
      [`flotilla:${tags.current}`, commit ? await unpack(commit, join(directory, "new")) : root],
    ]);
    const docker = existsSync("/usr/bin/docker") ? "/usr/bin/docker" : "docker";
    for (const [image, context] of contexts) {
      console.log(`Building ${image}`);
      await runWell(docker, ["build", "--network=host", `--tag=${image}`, context], options);
    }
    const output = `--output=${join(directory, "images.tar")}`;
    await runWell(docker, ["save", output, ...contexts.keys()], options);
  } finally {
    await leaveEngine();
  }
}

async function unpack(commit: string, folder: string): Promise<string> {
  await mkdir(folder);
  await runWell("git", ["archive", `--output=${folder}.tar`, commit], options);
  await runWell("tar", ["-xf", `${folder}.tar`, "-C", folder], options);
  return folder;
}
