// Runs the Python client in gunicorn and uvicorn while a node is killed, and interrupts it at
// random, on the oldest and a recent Python. With FLOTILLA_TEST_PYTHON=full, each server answers
// 10,000 requests, and each client is interrupted 5,000 times. SEED repeats the random choices.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { run, runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { prepare, programsOf } from "./support.ts";

const trialsMs = process.env["FLOTILLA_TEST_PYTHON"] === "full" ? 1_800_000 : 600_000;

for (const name of ["python-3.11-apps", "python-3.13"]) {
  const outer = join(programsOf(name), "python3");
  const skip = !existsSync(outer) && "run scripts/install-python.sh full";

  test(`The client passes its trials in ${name}`, { skip }, async (context) => {
    const folder = await temporaryDirectory(context);
    const { python, env } = await prepare(context, folder, outer);
    // python.test.ts runs these on the oldest Python.
    const others = name === "python-3.13" ? ["test_processes", "test_interruptions"] : [];
    const files = [...others, "trial_interruptions", "trial_servers"];
    const args = ["-m", "pytest", "-qs", "--tb=short", "--basetemp=temporary"];
    const { code, stdout, stderr } = await run(
      python,
      [...args, ...files.map((file) => `tests/${file}.py`)],
      { cwd: folder, env, timeoutMs: trialsMs },
    );
    assert.ok(code === 0, stdout + stderr);
    stdout.match(/^figure: .*|^\d+ passed.*/gm)?.forEach((line) => context.diagnostic(line));
  });
}

const recent = join(programsOf("python-3.13"), "python3");
const withoutRecent = !existsSync(recent) && "run scripts/install-python.sh full";

test("The client agrees with the command in python-3.13", { skip: withoutRecent }, async () => {
  const env = { PATH: process.env["PATH"], FLOTILLA_TEST_INTERPRETER: recent };
  const table = ["--test", "test/client/agreement/agreement.test.ts"];
  await runWell(process.execPath, table, { cwd: root, env, timeoutMs: trialsMs });
});
