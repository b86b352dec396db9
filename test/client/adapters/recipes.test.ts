import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFile, symlink, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import { startCluster } from "../../support/cluster.ts";
import { launcher } from "../../support/command.ts";
import { limits } from "../../support/limits.ts";
import { emptyProject, npm, root, shellWith } from "../../support/packages.ts";
import { run, runWell } from "../../support/run.ts";
import { temporaryDirectory } from "../../support/temporary.ts";
import { examplesOf, moduleOf } from "../examples.ts";

const name = "flotilla-client";
const page = new URL("../../../docs/recipes.md", import.meta.url);
const env = {
  ...shellWith(),
  FLOTILLA_COMMAND: launcher,
  SESSION_SECRET: "s".repeat(32),
};

test("The adapters in the package with the client alone", async (context) => {
  const folder = await temporaryDirectory(context);
  const packed = await npm(root, "run", "-s", "pack:client", "--", "--pack-destination", folder);
  const project = await emptyProject(join(folder, "project"));
  await npm(project, "install", join(folder, packed.trim()));
  const node = (...args: readonly string[]): Promise<string> =>
    runWell(process.execPath, args, { cwd: project, env, timeoutMs: limits.jobMs });

  await context.test("load without their libraries", async () => {
    const imports = ["keyv", "session", "rate-limit"].map((each) => `import "${name}/${each}";`);
    await node("--input-type=module", "-e", imports.join(""));
  });

  // From here on, the project finds the libraries in the folder above it.
  await symlink(join(root, "node_modules"), join(folder, "node_modules"));

  await context.test("have types that fit those of their libraries", async () => {
    const code = (await readFile(new URL("fitting-types.ts", import.meta.url), "utf8"))
      .replaceAll(/"[./]+client\/adapters\/(.*)\.ts"/g, `"${name}/$1"`)
      .replace(/"[./]+client\/index\.ts"/, `"${name}"`);
    await writeFile(join(project, "types.ts"), code);
    const options = "--strict --noEmit --skipLibCheck --module nodenext --types node".split(" ");
    const tsc = [join(root, "node_modules/typescript-native/bin/tsc"), ...options, "types.ts"];
    const ended = await run(process.execPath, tsc, { cwd: project, timeoutMs: limits.jobMs });
    assert.equal(ended.code, 0, ended.stdout + ended.stderr);
  });

  const { urls } = await startCluster(context, { nodes: 1, shards: 1, replicationFactor: 1 });
  const examples = examplesOf(page);
  assert.ok(examples.length >= 7, "the page has examples");
  for (const example of examples) {
    await context.test(`run the recipe on line ${example.line}`, async () => {
      const code = moduleOf(example, name, urls[0] ?? "").replaceAll('"flotilla/', `"${name}/`);
      await writeFile(join(project, "recipe.mjs"), code);
      const printed = await node("--test-reporter=tap", "recipe.mjs");
      if (example.code.includes("node:test")) {
        assert.match(printed, /^# pass 1$/m);
      } else {
        assert.equal(printed.trim(), /console\.log.*; \/\/ (.*)/.exec(example.code)?.[1] ?? "");
      }
    });
  }
});

const cacheHome = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
const pythonEnv = {
  ...env,
  PATH: [join(cacheHome, "flotilla/python/bin"), shellWith()["PATH"]].join(delimiter),
  PYTHONPATH: join(root, "client/python/src"),
  PYTHONDONTWRITEBYTECODE: "1",
  PYTEST_DISABLE_PLUGIN_AUTOLOAD: "1",
};
const probe = spawnSync("python3", ["-c", "import httpx, pytest"], { env: pythonEnv });
const skip = probe.status !== 0 && "run scripts/install-python.sh";

test("The recipe for pytest passes", { skip }, async (context) => {
  const cwd = await temporaryDirectory(context);
  const code = /^```python\n([^]*?)^```/m.exec(await readFile(page, "utf8"))?.[1] ?? "";
  await writeFile(join(cwd, "test_recipe.py"), code);
  const args = ["-m", "pytest", "-p", "flotilla.testing"];
  const printed = await runWell("python3", args, { cwd, env: pythonEnv, timeoutMs: limits.jobMs });
  assert.match(printed, /\b1 passed/);
});
