import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { expectEqual, run, start, succeeds } from "./programs.ts";
import type { Release } from "./release.ts";

/** The same client as in scripts/container-engine.sh. */
const docker = existsSync("/usr/bin/docker") ? "/usr/bin/docker" : "docker";

/** Starts a container engine if none runs. The result stops only an engine that it has started. */
export async function startEngine({ source }: Release): Promise<AsyncDisposable> {
  const script = join(source, "scripts/container-engine.sh");
  const wasRunning = await succeeds(run(source, docker, "info"));
  if (!wasRunning) {
    await run(source, script, "up");
  }
  return {
    async [Symbol.asyncDispose]() {
      if (!wasRunning) {
        await run(source, script, "down");
      }
    },
  };
}

/**
 * Builds the image `flotilla:VERSION`, and returns the path of its archive. `client` is the program
 * `docker`, and `arch` the architecture of this machine.
 */
export async function buildImage(
  release: Release,
  client = docker,
  arch = process.arch,
): Promise<string> {
  const { source, out, version, commit, repository } = release;
  const dockerfile = readFileSync(join(source, "Dockerfile"), "utf8");
  const [, base = ""] = /^ARG NODE_IMAGE=(.*)/m.exec(dockerfile) ?? [];
  // Only a pull proves the origin of the base: the containerd store gives digests to local images,
  // too. A replacement contains this machine's npm settings, so its archive gets a name that the
  // workflow does not publish.
  const isReplaced = !(await succeeds(run(source, "timeout", "300", client, "pull", base)));
  if (isReplaced) {
    console.warn(`  ${base} cannot be pulled. Do not publish this image.`);
    await run(source, "scripts/container-engine.sh", "image", base);
  }
  const name = `flotilla-image-${version}${arch === "x64" ? "" : `-${arch}`}`;
  const archive = join(out, `${name}${isReplaced ? "-do-not-publish" : ""}.tar`);
  const options = [
    `--tag=flotilla:${version}`,
    `--build-arg=COMMIT=${commit}`,
    `--label=org.opencontainers.image.version=${version}`,
    `--label=org.opencontainers.image.revision=${commit}`,
    ...(repository === undefined ? [] : [`--label=org.opencontainers.image.source=${repository}`]),
  ];
  await run(source, client, "build", "--network=host", ...options, ".");
  await run(source, client, "save", `--output=${archive}`, `flotilla:${version}`);
  await run(source, "gzip", archive);
  return `${archive}.gz`;
}

/** Loads the archive, starts a node without a network, and writes and reads a key there. */
export async function tryImage({ scratch, version }: Release, archive: string): Promise<void> {
  await run(scratch, docker, "load", `--input=${archive}`);
  const name = `flotilla-release-${process.pid}`;
  const options = ["--rm", "--network=none", `--name=${name}`];
  await using node = start(scratch, docker, "run", ...options, `flotilla:${version}`, "--insecure");
  const flotilla = (...args: string[]): Promise<string> =>
    run(scratch, docker, "exec", name, "flotilla", ...args);
  await node.until(() => succeeds(flotilla("put", "image", "stored")));
  expectEqual("the value in the container", await flotilla("get", "image"), "stored");
  expectEqual("the version in the container", await flotilla("--version"), version);
}
