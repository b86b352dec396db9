// Installs the wheel of client/python outside the checkout, and starts the nodes for its tests.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { cp, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { homedir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { errorDefinitions } from "../../server/base/api/errors.ts";
import { newCertificates } from "../support/certificates.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { run, runWell } from "../support/run.ts";
import { listen } from "../support/sockets.ts";
import { root } from "../tiers.ts";

/** The folder of the Python client. */
export const source = join(root, "client/python");

/** Returns the programs of an installation of scripts/install-python.sh. */
export function programsOf(name: string): string {
  return join(process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache"), "flotilla", name, "bin");
}

/** Runs a program in a folder. Fails with its whole output, and otherwise returns stdout. */
export async function check(
  cwd: string,
  [program = "", ...args]: readonly string[],
): Promise<string> {
  const { code, stdout, stderr } = await run(program, args, { cwd, timeoutMs: limits.jobMs });
  assert.ok(code === 0, `${program} ${args.join(" ")}\n${stdout}${stderr}`);
  return stdout;
}

/** Builds the wheel without a network, and returns the Python of a new environment that has it. */
async function install(folder: string, outer: string): Promise<string> {
  const python = join(folder, "venv/bin/python");
  const pip = ["-m", "pip", "--isolated", "--disable-pip-version-check", "--no-cache-dir"];
  const build = ["wheel", "--no-index", "--no-deps", "--no-build-isolation", source];
  await check(folder, [outer, ...pip, ...build]);
  // httpx, pytest and pip come from the Python outside.
  await check(folder, [outer, "-m", "venv", "--without-pip", "--system-site-packages", "venv"]);
  const wheel = ["--no-index", "--find-links=.", "flotilla-client"];
  await check(folder, [python, ...pip, "install", ...wheel]);
  return python;
}

/** Lets the Python tests `POST /kill/n1` and `POST /revive`. Returns the URL. */
async function serveControl(context: TestContext, cluster: LocalCluster): Promise<string> {
  const perform = async (path: string): Promise<void> => {
    const [, action, id = ""] = path.split("/");
    if (action === "kill") {
      return cluster.kill(id);
    }
    assert.equal(action, "revive");
    for (const node of cluster.nodes.filter(({ pid }) => pid === null)) {
      await cluster.restart(node.id);
    }
    await cluster.ready(limits.settleMs);
  };
  const server = createServer((request, response) => {
    perform(request.url ?? "").then(
      () => response.end(),
      (error: unknown) => response.writeHead(500).end(String(error)),
    );
  });
  return `http://${await listen(context, server)}`;
}

/** Starts a node with TLS and a token, and lets the command save a context for it. */
async function startSecure(context: TestContext, folder: string): Promise<NodeJS.ProcessEnv> {
  const { folder: certificates, ca } = await newCertificates(context, ["n1"]);
  const token = join(folder, "token");
  const contexts = join(folder, "contexts.json");
  await writeFile(token, randomBytes(32).toString("base64url"));
  const flags = [`--bootstrap-token-file=${token}`];
  const options = { nodes: 1, shards: 1, replicationFactor: 1, certificates, flags };
  const { cluster } = await startCluster(context, options);
  const settings = { endpoints: cluster.nodes[0]?.http, ca, token: `@${token}` };
  const given = Object.entries(settings).map(([name, value]) => `--${name}=${value}`);
  await runWell(process.execPath, ["client/cli/flotilla.mjs", "context", "secure", ...given], {
    cwd: root,
    env: { PATH: process.env["PATH"], FLOTILLA_CONTEXTS: contexts },
    timeoutMs: limits.jobMs,
  });
  return { TEST_SECURE: JSON.stringify(settings), TEST_CONTEXTS: contexts };
}

/** Fills a folder with the wheel and its tests. Returns the Python and the variables for them. */
export async function prepare(
  context: TestContext,
  folder: string,
  outer: string,
): Promise<{ python: string; env: NodeJS.ProcessEnv }> {
  const starts = [
    install(folder, outer),
    startSecure(context, folder),
    startCluster(context, { shards: 4 }),
  ] as const;
  // After a failure, the others must still register their clean-up.
  await Promise.allSettled(starts);
  const [python, secure, { cluster, urls }] = await Promise.all(starts);
  for (const name of ["tests", "pyproject.toml"]) {
    await cp(join(source, name), join(folder, name), { recursive: true });
  }
  const control = await serveControl(context, cluster);
  const env = { ...process.env, ...secure, TEST_ENDPOINTS: urls.join(), TEST_CONTROL: control };
  return { python, env: { ...env, TEST_ERRORS: JSON.stringify(errorDefinitions) } };
}
