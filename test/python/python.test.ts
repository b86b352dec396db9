// Checks client/python, installs its wheel outside the checkout, and runs its tests against real
// nodes. With FLOTILLA_TEST_PYTHON=full, they count to 10,000 and transfer 1 GB.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import { launcher } from "../support/command.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { check, prepare, programsOf, source } from "./support.ts";

const testsMs = process.env["FLOTILLA_TEST_PYTHON"] === "full" ? 1_800_000 : 600_000;
/** These files mostly wait for timers, so they run beside the others. */
const waiting = ["tests/test_claims.py", "tests/test_processes.py", "tests/test_watch.py"];
waiting.push("tests/test_worker_outages.py");
/** This file runs last and alone. */
const killing = "tests/test_with_kills.py";

// The tools of scripts/install-python.sh come first, but only for this test.
process.env["TEST_COMMAND"] = launcher;
process.env["PATH"] = [programsOf("python"), process.env["PATH"]].join(delimiter);

const modules = ["flit_core", "httpx", "mypy", "pip", "pytest"];
modules.push("gevent", "freezegun", "time_machine");
const probe = `import importlib.util as u; assert all(map(u.find_spec, ${JSON.stringify(modules)}))`;
const withoutPython =
  (spawnSync("python3", ["-c", probe]).status !== 0 || spawnSync("ruff", ["-V"]).status !== 0) &&
  "run scripts/install-python.sh";

test("The Python client", { skip: withoutPython, concurrency: 2 }, async (context) => {
  const folder = await temporaryDirectory(context);

  const linted = context.test("passes ruff, and mypy --strict", async () => {
    await check(source, ["ruff", "check", "--no-cache"]);
    await check(source, ["ruff", "format", "--no-cache", "--diff"]);
    const cache = `--cache-dir=${join(folder, "mypy")}`;
    await check(source, ["python3", "-m", "mypy", "--strict", cache, "src", "tests/typed_use.py"]);
  });

  const tested = context.test("passes its tests as an installed wheel", async (each) => {
    const { python, env } = await prepare(each, folder, "python3");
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
