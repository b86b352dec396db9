// Runs the tests of one tier. `--list` only prints its files. `--beside SCRIPT` also runs an npm
// script such as `lint` meanwhile, which uses the processor time that waiting tests leave.
import { mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { runProgram } from "../scripts/lib/program.ts";
import { cacheFolder } from "../server/base/runtime/compile-cache.ts";
import { run as runCommand } from "./ops/support/run.ts";
import { lateOptimizing } from "./support/late-optimizing.ts";
import { groupsOf, root, type Stage, stagesOf, type Tier } from "./tiers.ts";

/** Time limit of a test that has none of its own. It is generous, because machines can be busy. */
const testMinutesMax: Readonly<Record<Tier, number>> = { quick: 3, system: 15 };

/** Time that each further file adds to the limit of its stage, so that a suite can grow. */
const furtherFileMs = 3000;

/** The failures and skips of a stage. */
export interface Outcome {
  readonly hasFailed: boolean;
  /** Names of the skipped tests, each with its reason. */
  readonly skipped: readonly string[];
}

/**
 * Runs test files, and writes the report to `output`. Each test has `testMs`. A process has twice
 * as long, which also ends it if a leaked socket keeps it alive. The stage has four times as long
 * and `furtherFileMs` for each further file, which also ends a test that blocks its event loop.
 */
export async function runStage(
  { files, concurrency }: Stage,
  testMs: number,
  output: NodeJS.WritableStream,
): Promise<Outcome> {
  const fileLimit = new URL(`./support/file-time-limit.ts?ms=${2 * testMs}`, import.meta.url);
  const stop = new AbortController();
  const end = (): void => stop.abort(new Error("the tests were stopped, or took too long"));
  const timer = setTimeout(end, 4 * testMs + (files.length - 1) * furtherFileMs);
  process.once("exit", end);
  using folder = mkdtempDisposableSync(join(tmpdir(), "flotilla-tests-"));
  const events = run({
    files: groupsOf(files).map((group, at) => programOf(group, join(folder.path, `${at}.mjs`))),
    concurrency,
    cwd: root,
    execArgv: [lateOptimizing, `--test-timeout=${testMs}`, `--import=${fileLimit.href}`],
    signal: stop.signal,
  });
  let hasFailed = false;
  const skipped: string[] = [];
  events.on("test:fail", () => (hasFailed = true));
  events.on("test:pass", ({ name, skip, todo }) => {
    const reason = skip ?? todo ?? false;
    if (reason !== false) {
      skipped.push(`${name}: ${reason === true ? "no reason given" : reason}`);
    }
  });
  await pipeline(events, new spec(), output, { end: false });
  clearTimeout(timer);
  process.off("exit", end);
  return { hasFailed, skipped };
}

/** Returns a program that runs a group of test files. Writes it to `path` if there are several. */
function programOf(group: readonly string[], path: string): string {
  if (group.length === 1) {
    return group.join();
  }
  const urls = group.map((file) => pathToFileURL(join(root, file)));
  writeFileSync(path, urls.map((url) => `import ${JSON.stringify(url)};\n`).join(""));
  return path;
}

/** Runs an npm script. Resolves to its report if it has failed, and otherwise to null. */
async function failureOf(name: string): Promise<string | null> {
  const options = { cwd: root, timeoutMs: 20 * 60_000 };
  const { code, stdout, stderr } = await runCommand("npm", ["run", "--silent", name], options);
  return code === 0 ? null : `${stdout}${stderr}\nnpm run ${name} has failed`;
}

async function main(): Promise<void> {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      list: { type: "boolean", default: false },
      beside: { type: "string", multiple: true, default: [] },
    },
  });
  const [tier] = positionals;
  if ((tier !== "quick" && tier !== "system") || positionals.length > 1) {
    throw new Error("usage: node test/run.ts quick|system [--list] [--beside SCRIPT]...");
  }
  const stages = stagesOf(tier);
  if (values.list) {
    console.log(stages.flatMap(({ files }) => files).join("\n"));
    return;
  }
  // Tests pass this on to the commands and workers that they start. Otherwise each process would
  // strip the types from hundreds of source files again, which takes longer than most tests.
  const cache = cacheFolder();
  if (cache !== null) {
    process.env["NODE_COMPILE_CACHE"] ??= cache;
  }
  const scripts = Promise.all(values.beside.map(failureOf));
  const outcomes: Outcome[] = [];
  for (const stage of stages) {
    outcomes.push(await runStage(stage, testMinutesMax[tier] * 60_000, process.stdout));
  }
  const skipped = outcomes.flatMap((outcome) => outcome.skipped);
  skipped.forEach((line) => console.log(`skipped: ${line}`));
  const failures = (await scripts).filter((report) => report !== null);
  if (outcomes.some(({ hasFailed }) => hasFailed)) {
    failures.push(`${tier} tests have failed: see "failing tests" above`);
  }
  if (skipped.length > 0 && process.env["FLOTILLA_TEST_SKIPS"] === "fail") {
    failures.push("tests were skipped, and FLOTILLA_TEST_SKIPS=fail forbids that");
  }
  if (failures.length > 0) {
    throw new Error(failures.join("\n"));
  }
  values.beside.forEach((name) => console.log(`npm run ${name} has passed`));
}

if (import.meta.main) {
  await runProgram(main);
}
