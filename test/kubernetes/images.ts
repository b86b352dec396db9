import { existsSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { leaveEngine, whyNoContainers } from "../ops/support/compose-cluster.ts";
import { runWell } from "../support/run.ts";
import { root } from "../tiers.ts";
import { limits } from "../support/limits.ts";

/** The commit of release 0.8.0. */
export const previousCommit = "074baaaf";

/** The tags of the images in the repository `flotilla`. No image has the tag `missing`. */
export const tags = {
  previous: "kubernetes-0.8.0",
  current: "kubernetes-current",
  pause: "kubernetes-pause",
  missing: "kubernetes-missing",
};

const baseImage = "node:26-bookworm-slim";
const previousBaseImage = "node:24-bookworm-slim";
const docker = existsSync("/usr/bin/docker") ? "/usr/bin/docker" : "docker";
const options = { cwd: root, timeoutMs: 5 * limits.jobMs };

/** Builds all images into `images.tar` in a directory. Without `commit`, uses the working tree. */
export async function buildImages(directory: string, commit: string | null): Promise<void> {
  const reason = await whyNoContainers();
  if (reason !== null) {
    throw new Error(reason);
  }
  try {
    for (const image of [baseImage, previousBaseImage]) {
      await runWell(join(root, "scripts/container-engine.sh"), ["image", image], options);
    }
    const pause = join(directory, "pause");
    await mkdir(pause);
    const holdsPod = `FROM ${baseImage}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n`;
    await writeFile(join(pause, "Dockerfile"), holdsPod);
    const images = [
      await buildFolder(tags.pause, pause),
      await buildCommit(tags.previous, previousCommit),
      await (commit === null ? buildFolder(tags.current, root) : buildCommit(tags.current, commit)),
    ];
    await runWell(
      docker,
      ["save", `--output=${join(directory, "images.tar")}`, ...images],
      options,
    );
  } finally {
    await leaveEngine();
  }
}

async function buildFolder(tag: string, folder: string): Promise<string> {
  const image = `flotilla:${tag}`;
  console.log(`Building ${image}`);
  await runWell(docker, ["build", "--network=host", `--tag=${image}`, folder], options);
  return image;
}

async function buildCommit(tag: string, commit: string): Promise<string> {
  const image = `flotilla:${tag}`;
  console.log(`Building ${image} from ${commit}`);
  const script = 'set -o pipefail; git archive "$1" | "$0" build --network=host --tag="$2" -';
  await runWell("bash", ["-c", script, docker, commit, image], options);
  return image;
}
