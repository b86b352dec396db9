import { execFile } from "node:child_process";
import { cp, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { finished } from "node:stream/promises";
import { run as runTests } from "node:test";
import { parseArgs, promisify } from "node:util";
import { applyPatch, readPlantedBugs, type NamedTest, type PlantedBug } from "./planted-bugs.ts";
import { isWorldName, type WorldName } from "./worlds.ts";

const usage = `npm run mutate -- all|core|node|recovery|transactions|large|resharding|expiry|namespaces|archive|copies|commands [--seeds N] [--only NAME]

Proves that a simulator finds bugs: plants each bug of its folder mutations/ in a copy of the sources and runs
seeds from 1 on until one fails that passes without the bug. If the file of a bug names a seed, that one runs
first. If it names a test, only that test runs: it must fail with the bug, and pass without it. The exit code is 1
when a bug was not found.

  --seeds N      gives up after so many     (core: 2000, node: 400, recovery: 40, archive: 200, others: 400)
  --only NAME    only bugs whose names begin so; can be repeated`;

const seedsMax = {
  all: 400,
  core: 2000,
  node: 400,
  recovery: 40,
  transactions: 400,
  large: 400,
  resharding: 400,
  expiry: 400,
  namespaces: 400,
  archive: 200,
  copies: 400,
  commands: 400,
};
const root = join(import.meta.dirname, "..", "..");
const copied = [
  "package.json",
  "client",
  "cluster",
  "server",
  "storage",
  "proto",
  "scripts",
  "test",
];
const testMsMax = 10 * 60_000;
const run = promisify(execFile);

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seeds: { type: "string" },
    only: { type: "string", multiple: true, default: [""] },
    help: { type: "boolean", default: false },
  },
});
const [name] = positionals;
if (values.help || !isWorldName(name) || name === "histories") {
  console.log(usage);
  process.exitCode = values.help ? 0 : 2;
} else {
  process.exitCode = await mutate(name, Number(values.seeds ?? seedsMax[name]));
}

async function mutate(world: WorldName, seeds: number): Promise<number> {
  const bugs = readPlantedBugs(join(import.meta.dirname, world, "mutations"));
  const chosen = bugs.filter((bug) => values.only.some((start) => bug.name.startsWith(start)));
  let missed = 0;
  console.log("| planted bug | failure | seed or test |\n| --- | --- | --- |");
  for (const bug of chosen) {
    const finding = await find(world, bug, seeds);
    missed += finding === null ? 1 : 0;
    console.log(
      `| ${bug.name}: ${bug.sentence} | ${finding ?? `NOT FOUND | ${bug.test?.file ?? seeds}`} |`,
    );
  }
  console.log(
    `${chosen.length - missed} of ${chosen.length} found by their test or within ${seeds} seeds`,
  );
  return missed === 0 ? 0 : 1;
}

/**
 * Plants a bug in a copy of the sources. Returns two table cells: the failure, and the seed or test
 * that has shown it. Returns null if the bug was not found.
 */
async function find(world: WorldName, bug: PlantedBug, seeds: number): Promise<string | null> {
  const copy = await mkdtemp(join(tmpdir(), "flotilla-mutation-"));
  try {
    for (const part of copied) {
      await cp(join(root, part), join(copy, part), { recursive: true });
    }
    await symlink(join(root, "node_modules"), join(copy, "node_modules"));
    for (const patch of bug.patches) {
      const path = join(copy, patch.file);
      await writeFile(path, applyPatch(await readFile(path, "utf8"), patch));
    }
    return await (bug.test === null
      ? findBySeeds(copy, world, bug, seeds)
      : findByTest(copy, bug.test));
  } finally {
    await rm(copy, { recursive: true, force: true });
  }
}

async function findByTest(copy: string, test: NamedTest): Promise<string | null> {
  const planted = await outcomeOf(copy, test);
  if (planted.type !== "failed") {
    console.error(`"${test.name}" ${planted.type} with the bug`);
    return null;
  }
  if ((await outcomeOf(root, test)).type !== "passed") {
    console.error(`"${test.name}" does not pass without the bug, so it does not count`);
    return null;
  }
  return `${planted.why.replaceAll(/\s+/g, " ").replaceAll("|", "/").slice(0, 160)} | ${test.file}`;
}

type TestOutcome =
  | { readonly type: "passed" | "did not run" }
  | { readonly type: "failed"; readonly why: string };

/** Runs one test with the sources in `folder`. A file that cannot be loaded fails no test. */
async function outcomeOf(folder: string, { file, name }: NamedTest): Promise<TestOutcome> {
  const events = runTests({
    files: [join(folder, file)],
    cwd: folder,
    testNamePatterns: `^${name.replaceAll(/[^\w ]/g, "\\$&")}$`,
    timeout: testMsMax,
  });
  let outcome: TestOutcome = { type: "did not run" };
  events.on("test:pass", (passed) => {
    if (passed.name === name && passed.skip === undefined) {
      outcome = { type: "passed" };
    }
  });
  events.on("test:fail", (failed) => {
    if (failed.name === name) {
      outcome = { type: "failed", why: failed.details.error.message };
    }
  });
  await finished(events.resume());
  return outcome;
}

async function findBySeeds(
  copy: string,
  world: WorldName,
  { name, seed }: PlantedBug,
  seeds: number,
): Promise<string | null> {
  const args = name.startsWith("odd-") ? [world, "--odd"] : [world];
  let known = seed === null ? null : await firstFailure(copy, args, seed, seed);
  for (let first = 1; first <= seeds;) {
    const found = known ?? (await firstFailure(copy, args, first, seeds));
    if (found === null) {
      return null;
    }
    // The seed proves that the checks find the planted bug only if the seed passes without the bug.
    if ((await firstFailure(root, args, found.seed, found.seed)) === null) {
      return `${found.promise.replaceAll("|", "/")} | ${found.seed}`;
    }
    console.error(`seed ${found.seed} also fails without ${name}, so it does not count`);
    first = known === null ? found.seed + 1 : 1;
    known = null;
  }
  return null;
}

/** Runs a range of seeds with the sources in `folder` until one fails. */
async function firstFailure(
  folder: string,
  args: readonly string[],
  first: number,
  last: number,
): Promise<{ readonly seed: number; readonly promise: string } | null> {
  const range = ["--seeds", `${first}-${last}`, "--workers", "1", "--first-failure"];
  const output = await outputOf(join(folder, "test/sim/simulate.ts"), [...args, ...range]);
  const found = /^seed (\d+) FAILED: (?:Violation|InvariantViolation): (.{1,100})/m.exec(output);
  return found === null ? null : { seed: Number(found[1]), promise: found[2] ?? "" };
}

async function outputOf(program: string, args: readonly string[]): Promise<string> {
  try {
    const { stdout } = await run(process.execPath, [program, ...args], {
      maxBuffer: 64 * 1024 * 1024,
    });
    return stdout;
  } catch (error) {
    const stdout = error instanceof Error && "stdout" in error ? String(error.stdout) : "";
    if (!stdout.includes("FAILED")) {
      throw error;
    }
    return stdout;
  }
}
