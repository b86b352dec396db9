// Checks client/python, installs its wheel outside the checkout, and runs its tests against real
// nodes. With FLOTILLA_TEST_PYTHON=full, they count to 10,000 and transfer 1 GB.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { cp, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { test, type TestContext } from "node:test";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { run, runWell } from "../ops/support/run.ts";
import { newCertificates } from "../support/certificates.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

const source = join(root, "client/python");
const testsMs = process.env["FLOTILLA_TEST_PYTHON"] === "full" ? 1_800_000 : 600_000;
/** These files mostly wait for timers, so they run beside the others. */
const waiting = ["tests/test_claims.py", "tests/test_watch.py"];
/** This file runs last and alone. */
const killing = "tests/test_with_kills.py";

const cacheHome = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
// The tools of scripts/install-python.sh come first, but only for this test.
process.env["PATH"] = [join(cacheHome, "flotilla/python/bin"), process.env["PATH"]].join(delimiter);
process.env["TEST_COMMAND"] = join(root, "client/cli/flotilla.mjs");

const modules = ["flit_core", "httpx", "mypy", "pip", "pytest"];
const probe = `import importlib.util as u; assert all(map(u.find_spec, ${JSON.stringify(modules)}))`;
const withoutPython =
  (spawnSync("python3", ["-c", probe]).status !== 0 || spawnSync("ruff", ["-V"]).status !== 0) &&
  "run scripts/install-python.sh";

/** Runs a program in a folder. Fails with its whole output, and otherwise returns stdout. */
async function check(cwd: string, [program = "", ...args]: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await run(program, args, { cwd, timeoutMs: limits.jobMs });
  assert.ok(code === 0, `${program} ${args.join(" ")}\n${stdout}${stderr}`);
  return stdout;
}

/** Builds the wheel without a network, and returns the Python of a new environment that has it. */
async function install(folder: string): Promise<string> {
  const python = join(folder, "venv/bin/python");
  const pip = ["-m", "pip", "--isolated", "--disable-pip-version-check", "--no-cache-dir"];
  const build = ["wheel", "--no-index", "--no-deps", "--no-build-isolation", source];
  await check(folder, ["python3", ...pip, ...build]);
  // httpx, pytest and pip come from the Python outside.
  await check(folder, ["python3", "-m", "venv", "--without-pip", "--system-site-packages", "venv"]);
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
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => void server.close());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Starts a node with TLS and a token, and lets the command save a context for it. */
async function startSecure(context: TestContext, folder: string): Promise<NodeJS.ProcessEnv> {
  const { folder: certificates, ca } = await newCertificates(context, ["n1"]);
  const [token, contexts] = [join(folder, "token"), join(folder, "contexts.json")];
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

test("The Python client", { skip: withoutPython, concurrency: 2 }, async (context) => {
  const folder = await temporaryDirectory(context);

  const linted = context.test("passes ruff, and mypy --strict", async () => {
    await check(source, ["ruff", "check", "--no-cache"]);
    await check(source, ["ruff", "format", "--no-cache", "--diff"]);
    const cache = `--cache-dir=${join(folder, "mypy")}`;
    await check(source, ["python3", "-m", "mypy", "--strict", cache, "src", "tests/typed_use.py"]);
  });

  const tested = context.test("passes its tests as an installed wheel", async (each) => {
    const starts = [
      install(folder),
      startSecure(each, folder),
      startCluster(each, { shards: 4 }),
    ] as const;
    // After a failure, the others must still register their clean-up.
    await Promise.allSettled(starts);
    const [python, secure, { cluster, urls }] = await Promise.all(starts);
    for (const name of ["tests", "pyproject.toml"]) {
      await cp(join(source, name), join(folder, name), { recursive: true });
    }
    const control = await serveControl(each, cluster);
    const env = { ...process.env, ...secure, TEST_ENDPOINTS: urls.join(), TEST_CONTROL: control };
    const pytest = (selection: readonly string[], at: number) => {
      const args = ["-m", "pytest", "-qs", "--tb=short", `--basetemp=temporary-${at}`];
      return run(python, [...args, ...selection], { cwd: folder, env, timeoutMs: testsMs });
    };
    const others = [...waiting, killing].map((file) => `--ignore=${file}`);
    const results = await Promise.all([...waiting.map((file) => [file]), others].map(pytest));
    results.push(await pytest([killing], results.length));
    const output = results.map(({ stdout, stderr }) => stdout + stderr).join("\n");
    assert.ok(
      results.every(({ code }) => code === 0),
      output,
    );
    output.match(/^figure: .*|^\d+ passed.*/gm)?.forEach((line) => each.diagnostic(line));
  });

  await Promise.all([linted, tested]);
});
