import { execFile } from "node:child_process";
import { cp, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs, promisify } from "node:util";
import { applyPatch, readPlantedBugs, type PlantedBug } from "./planted-bugs.ts";
import { isWorldName, type WorldName } from "./worlds.ts";

const usage = `npm run mutate -- core|node|recovery|transactions|large|resharding|namespaces [--seeds N] [--only NAME]

Proves that a simulator finds bugs: plants each bug of its folder mutations/ in a copy of the sources and runs
seeds from 1 on until one fails that passes without the bug. If the file of a bug names a seed, that one runs
first. The exit code is 1 when a bug was not found.

  --seeds N      gives up after so many     (core: 2000, node: 400, recovery: 40, others: 400)
  --only NAME    only bugs whose names begin so`;

const seedsMax = {
  core: 2000,
  node: 400,
  recovery: 40,
  transactions: 400,
  large: 400,
  resharding: 400,
  namespaces: 400,
};
const root = join(import.meta.dirname, "..", "..");
const copied = ["package.json", "cluster", "server", "storage", "proto", "test"];
const run = promisify(execFile);

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seeds: { type: "string" },
    only: { type: "string", default: "" },
    help: { type: "boolean", default: false },
  },
});
const [name] = positionals;
if (values.help || !isWorldName(name)) {
  console.log(usage);
  process.exitCode = values.help ? 0 : 2;
} else {
  process.exitCode = await mutate(name, Number(values.seeds ?? seedsMax[name]));
}

async function mutate(world: WorldName, seeds: number): Promise<number> {
  const bugs = readPlantedBugs(join(import.meta.dirname, world, "mutations"));
  const chosen = bugs.filter((bug) => bug.name.startsWith(values.only));
  let missed = 0;
  console.log("| planted bug | found by | after seeds |\n| --- | --- | --- |");
  for (const bug of chosen) {
    const finding = await simulateWith(world, bug, seeds);
    missed += finding === null ? 1 : 0;
    console.log(`| ${bug.name}: ${bug.sentence} | ${finding ?? `NOT FOUND | ${seeds}`} |`);
  }
  console.log(`${chosen.length - missed} of ${chosen.length} found within ${seeds} seeds`);
  return missed === 0 ? 0 : 1;
}

/**
 * Runs seeds with the planted bug. Returns two table cells: the broken promise, and the first seed
 * that failed. Returns null if no check found the bug.
 */
async function simulateWith(
  world: WorldName,
  { name, seed, patches }: PlantedBug,
  seeds: number,
): Promise<string | null> {
  const copy = await mkdtemp(join(tmpdir(), "flotilla-mutation-"));
  const variant = name.startsWith("odd-") ? ["--odd"] : [];
  try {
    for (const part of copied) {
      await cp(join(root, part), join(copy, part), { recursive: true });
    }
    await symlink(join(root, "node_modules"), join(copy, "node_modules"));
    for (const patch of patches) {
      const path = join(copy, patch.file);
      await writeFile(path, applyPatch(await readFile(path, "utf8"), patch));
    }
    let known = seed === null ? null : await firstFailure(copy, [world, ...variant], seed, seed);
    for (let first = 1; first <= seeds;) {
      const found = known ?? (await firstFailure(copy, [world, ...variant], first, seeds));
      if (found === null) {
        return null;
      }
      // The seed proves that the checks find the planted bug only if the seed passes without the
      // bug.
      if ((await firstFailure(root, [world, ...variant], found.seed, found.seed)) === null) {
        return `${found.promise.replaceAll("|", "/")} | ${found.seed}`;
      }
      console.error(`seed ${found.seed} also fails without ${name}, so it does not count`);
      first = known === null ? found.seed + 1 : 1;
      known = null;
    }
    return null;
  } finally {
    await rm(copy, { recursive: true, force: true });
  }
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
