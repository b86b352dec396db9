import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { freePorts } from "../lib/free-ports.ts";
import { checkInstallScripts, type LockFile } from "./install-scripts.ts";
import { expectEqual, run, start } from "./programs.ts";
import type { Release } from "./release.ts";

/** Three nodes of an installed package. */
export interface TrialCluster extends AsyncDisposable {
  readonly url: string;
  readonly etcdUrl: string;
}

/** Adds the repository to the clone's package.json. npm compares it with the provenance. */
export async function nameRepository({ source, repository }: Release): Promise<void> {
  if (repository === undefined) {
    return;
  }
  if (!/^https:\/\/[^/@]+\/./.test(repository)) {
    throw new Error("--repository must have the form https://HOST/PATH, without credentials");
  }
  const path = join(source, "package.json");
  const manifest = JSON.parse(await readFile(path, "utf8")) as object;
  const url = `git+${repository.replace(/(\.git)?\/?$/, ".git")}`;
  const named = { ...manifest, repository: { type: "git", url } };
  await writeFile(path, `${JSON.stringify(named, null, 2)}\n`);
}

/** Builds the packages `flotilla` and `flotilla-client`. */
export async function buildNpmPackages(release: Release): Promise<void> {
  const { source, out } = release;
  await nameRepository(release);
  await run(source, "npm", "pack", "--pack-destination", out);
  await run(source, "npm", "run", "pack:client", "--", "--pack-destination", out);
}

/** Installs the server's package, and leaves its `flotilla dev` running for the other checks. */
export function tryServerPackage(release: Release): Promise<TrialCluster> {
  return tryServer(release, "tarball", join(release.out, `flotilla-${release.version}.tgz`));
}

/** Installs the server from the git URL of the clone, and runs `flotilla dev`. */
export async function tryGitUrl(release: Release): Promise<void> {
  const url = `git+${pathToFileURL(release.source).href}#${release.commit}`;
  const cluster = await tryServer(release, "git", url);
  await cluster[Symbol.asyncDispose]();
}

/** Installs the client's package, and writes and reads a key with it. */
export async function tryClientPackage(release: Release, url: string): Promise<void> {
  const tarball = join(release.out, `flotilla-client-${release.version}.tgz`);
  const project = await install(release, "client", tarball);
  const program = `import { Flotilla } from "flotilla-client";
    const client = new Flotilla({ endpoints: process.argv[1] });
    await client.put("javascript", "stored");
    console.log((await client.get("javascript")).text());
    await client.close();`;
  const read = await run(project, "node", "--input-type=module", "--eval", program, url);
  expectEqual("the value that the client reads", read, "stored");
}

/**
 * Installs a package in a new project, and returns its folder. As for users, npm chooses the newest
 * dependencies, so their install scripts are checked before they may run.
 */
async function install({ scratch }: Release, name: string, source: string): Promise<string> {
  const project = join(scratch, name);
  await mkdir(project);
  await writeFile(join(project, "package.json"), "{}");
  // The git URL has the same dependencies as the tarball, and each look at it compiles the package.
  if (!source.startsWith("git+")) {
    await run(project, "npm", "install", "--package-lock-only", "--ignore-scripts", source);
    const lock = await readFile(join(project, "package-lock.json"), "utf8");
    checkInstallScripts(JSON.parse(lock) as LockFile);
  }
  await run(project, "npm", "install", source);
  return project;
}

async function tryServer(release: Release, name: string, source: string): Promise<TrialCluster> {
  const project = await install(release, name, source);
  const flotilla = join(project, "node_modules/.bin/flotilla");
  expectEqual("flotilla --version", await run(project, flotilla, "--version"), release.version);
  const port = await freePorts(9);
  const ports = ["base-port", "peer-base-port", "etcd-base-port"].map(
    (flag, at) => `--${flag}=${port + 3 * at}`,
  );
  const dev = start(project, flotilla, "dev", "--shards=1", "--etcd", ...ports);
  await dev.until((output) => output.includes("Kill a node:"));
  const url = `http://127.0.0.1:${port}`;
  await run(project, flotilla, "put", "command", "stored", "--endpoints", url);
  expectEqual("the stored value", await read(`${url}/v1/kv/command`), "stored");
  const cluster = JSON.parse(await read(`${url}/v1/cluster`)) as Record<string, unknown>;
  expectEqual("the version of the node", cluster["flotilla_version"], release.version);
  const files = ["docs/viewer.js", "docs/viewer.css", "docs/README.md", "dashboard/lib/uplot.js"];
  for (const path of files) {
    await read(`${url}/${path}`);
  }
  return {
    url,
    etcdUrl: `http://127.0.0.1:${port + 6}`,
    [Symbol.asyncDispose]: () => dev[Symbol.asyncDispose](),
  };
}

async function read(url: string): Promise<string> {
  const answer = await fetch(url);
  expectEqual(`the status of ${url}`, String(answer.status), "200");
  return answer.text();
}
