// Runs each case of cases.ts against the command and both clients. FLOTILLA_TEST_INTERPRETER names
// another Python, which needs httpx.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import { launcher } from "../../support/command.ts";
import { limits } from "../../support/limits.ts";
import { run, runWell } from "../../support/run.ts";
import { root } from "../../tiers.ts";
import { groups, type Accepted, type Outcome } from "./cases.ts";
import type { Result, Trial } from "./probe.ts";
import { startStage, type Stage } from "./stage.ts";

const cacheHome = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
const PATH = [join(cacheHome, "flotilla/python/bin"), process.env["PATH"]].join(delimiter);
const chosen = process.env["FLOTILLA_TEST_INTERPRETER"];
const python = chosen ?? "python3";
const withoutPython =
  chosen === undefined &&
  spawnSync(python, ["-c", "import httpx"], { env: { ...process.env, PATH } }).status !== 0 &&
  "run scripts/install-python.sh";

interface Planned extends Trial {
  readonly name: string;
  readonly outcome: Outcome;
  readonly isReal: boolean;
}

function plan(stage: Stage): readonly Planned[] {
  const rows = groups.flatMap(([group, typescript, cases]) =>
    Object.entries(cases).map(([name, each]) => ({ name: `${group}: ${name}`, typescript, each })),
  );
  return rows.flatMap(({ name, typescript, each }, at) => {
    const dir = join(stage.folder, String(at));
    const { given, env } = stage.prepare(each, dir);
    const trials = (["command", "python", "typescript"] as const).map((program): Planned => {
      const outcome = each.except?.[program] ?? each.outcome;
      // A refusal may come only with the first request. Other addresses are never called.
      const names = /\$(?!dir|pki)/.test(JSON.stringify([each.given, each.env, each.files]));
      const sends = names && (outcome instanceof RegExp || outcome.urls === undefined);
      const common = { name, program, id: `${program}-${at}`, dir, env, isReal: false };
      return program === "typescript" && typescript === "nothing"
        ? { ...common, ...ignoring }
        : { ...common, given, outcome, sends, usesVariables: true };
    });
    const real = trials.slice(0, each.isReal ? 1 : 0);
    return [...trials, ...real.map((trial) => ({ ...trial, id: `real-${at}`, isReal: true }))];
  });
}

const ignoring = {
  given: { endpoints: "own:1" },
  outcome: { urls: ["http://own:1"] },
  sends: false,
  usesVariables: false,
};

/** Returns the variables that Node.js reads only at its start. */
function startOf({ env }: Trial): Readonly<Record<string, string>> {
  return Object.fromEntries(Object.entries(env).filter(([name]) => /^(NODE|SSL)_/.test(name)));
}

/** Runs trials in one process. */
async function probe(stage: Stage, trials: readonly Planned[]): Promise<Record<string, Result>> {
  const [first] = trials;
  assert.ok(first);
  const file = join(stage.folder, `${first.id}.json`);
  const ports = Object.values(stage.ports);
  await writeFile(file, JSON.stringify({ ports, trials, stepMs: limits.stepMs }));
  const [program, args, env] =
    first.program === "python"
      ? [
          python,
          ["-B", "client/python/tests/probe.py"],
          { PYTHONPATH: join(root, "client/python/src") },
        ]
      : [process.execPath, ["test/client/agreement/probe.ts"], startOf(first)];
  const options = { cwd: root, env: { PATH, ...env }, timeoutMs: limits.jobMs };
  return JSON.parse(await runWell(program, [...args, file], options)) as Record<string, Result>;
}

async function runCommand(stage: Stage, { id, dir, given, env }: Trial): Promise<Result> {
  const options = Object.entries(given).map(([name, text]) => `--${name}=${text}`);
  const args = [launcher, "get", id, ...options];
  // A command that wrongly looks for a local node finds a server of the test.
  const own = {
    FLOTILLA_HTTP_PORT: `${stage.ports["plain"]}`,
    FLOTILLA_TIMEOUT: `${limits.stepMs}ms`,
  };
  const settings = { cwd: dir, env: { PATH, ...own, ...env }, timeoutMs: limits.settleMs };
  const { code, stderr } = await run(process.execPath, args, settings);
  return code === 0 ? {} : { error: stderr };
}

function check({ outcome, isReal }: Planned, result: Result = {}, request?: Accepted): void {
  if (outcome instanceof RegExp) {
    assert.ok("error" in result, `not refused: ${JSON.stringify(result)}`);
    assert.match(result.error, outcome);
    assert.equal(request, undefined);
    return;
  }
  assert.ok(!("error" in result || "crash" in result), JSON.stringify(result));
  const { urls, token = "", timeoutMs = 10_000, path = "", user = "" } = outcome;
  if (urls === undefined) {
    assert.deepEqual(request, { path, token, user });
  } else {
    const normal = (all: readonly string[] = []) => all.map((url) => new URL(url).href);
    assert.deepEqual([normal(result.urls), result.token], [normal(urls), token]);
  }
  assert.equal(result.timeoutMs, isReal ? undefined : timeoutMs);
}

test("The command and the clients agree", { skip: withoutPython }, async (context) => {
  const stage = await startStage(context);
  const trials = plan(stage);
  const processes = Map.groupBy(
    trials.filter(({ isReal }) => !isReal),
    (trial) => (trial.program === "python" ? "python" : JSON.stringify(startOf(trial))),
  );
  const results: Record<string, Result> = {};
  for (const batch of processes.values()) {
    Object.assign(results, await probe(stage, batch));
  }
  for (const trial of trials.filter(({ isReal }) => isReal)) {
    results[trial.id] = await runCommand(stage, trial);
  }
  for (const [name, ofCase] of Map.groupBy(trials, (trial) => trial.name)) {
    await context.test(name, () => {
      const faults = ofCase.flatMap((trial) => {
        try {
          check(trial, results[trial.id], stage.requests.get(trial.id));
          return [];
        } catch (error) {
          return [`${trial.id}: ${String(error)}`];
        }
      });
      assert.ok(faults.length === 0, faults.join("\n"));
    });
  }
});
