// Runs the tests of one tier, and the checks of the code, from one queue.
import { availableParallelism } from "node:os";
import { parseArgs } from "node:util";
import { runProgram } from "../scripts/lib/program.ts";
import { findBundle } from "../server/launcher/bundles.mjs";
import { compileCacheFolder } from "../server/launcher/folders.mjs";
import { costOf, type Group, groupsOf, recordUsages, type Usage } from "./costs.ts";
import { type Job, runQueue } from "./queue.ts";
import { runFiles } from "./run-files.ts";
import { run as runCommand } from "./support/run.ts";
import { filesOf, nameOf, root, select, type Tier, tierOf, tiers } from "./tiers.ts";

const usageText = `usage: node test/run.ts quick|gate|full [FEATURE|FOLDER|FILE]... [options]

  --skip TIER     leaves out the files of a smaller tier, which has run already
  --check SCRIPT  also runs an npm script, such as lint; can be repeated
  --bail          starts nothing more after the first failure
  --list          only prints the files, each with its seconds and processors
  --record        gives each file its own process, and writes what it took to test/costs.json`;

/** Time limit of a test that has none of its own, by the first tier that runs it. */
const testMinutesMax: Readonly<Record<Tier, number>> = { quick: 3, gate: 6, full: 15 };

/** The jobs of one run, and their results. */
class Run {
  readonly failures: string[] = [];
  readonly skipped: string[] = [];
  readonly usages = new Map<string, Usage>();
  readonly #bails: boolean;
  #passed = 0;
  #failed = 0;

  constructor(bails: boolean) {
    this.#bails = bails;
  }

  get summary(): string {
    return `${this.#passed} passed, ${this.#failed} failed, ${this.skipped.length} skipped`;
  }

  tests({ files, seconds, processors }: Group): Job {
    const testMs = 60_000 * Math.max(...files.map((file) => testMinutesMax[tierOf(file)]));
    return this.#job(seconds, processors, async () => {
      const { passed, failed, skipped, report, usage } = await runFiles(files, testMs);
      const names = files.map(nameOf).join(", ");
      console.log(`# ${names}${usage === null ? "" : ` (${usage[0].toFixed(1)} s)`}\n${report}`);
      this.#passed += passed;
      this.#failed += failed;
      this.skipped.push(...skipped);
      if (failed > 0) {
        const details = report.slice(Math.max(0, report.indexOf("✖ failing tests:")));
        this.failures.push(`${details}\nfailed: ${names}`);
      } else if (usage !== null && skipped.length === 0) {
        this.usages.set(files.join(), usage);
      }
    });
  }

  /** Returns the job of an npm script. It counts as long, so that it starts and fails early. */
  check(name: string): Job {
    return this.#job(Infinity, 1, async () => {
      const options = { cwd: root, timeoutMs: 60_000 * testMinutesMax.full };
      const { code, stdout, stderr } = await runCommand("npm", ["run", "--silent", name], options);
      console.log(`npm run ${name} has ${code === 0 ? "passed" : "failed"}\n`);
      if (code !== 0) {
        this.#failed++;
        this.failures.push(`${stdout}${stderr}\nfailed: npm run ${name}`);
      }
    });
  }

  #job(seconds: number, processors: number, work: () => Promise<void>): Job {
    const run = async (): Promise<void> => (this.#bails && this.#failed > 0 ? undefined : work());
    return { seconds, processors, run };
  }
}

function tierNamed(name: string | undefined): Tier {
  const tier = tiers.find((each) => each === name);
  if (tier === undefined) {
    throw new Error(usageText);
  }
  return tier;
}

async function main(): Promise<void> {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      skip: { type: "string" },
      check: { type: "string", multiple: true, default: [] },
      bail: { type: "boolean", default: false },
      list: { type: "boolean", default: false },
      record: { type: "boolean", default: false },
    },
  });
  const tier = tierNamed(positionals[0]);
  const done = values.skip === undefined ? [] : filesOf(tierNamed(values.skip));
  const files = select(filesOf(tier), positionals.slice(1)).filter((file) => !done.includes(file));
  const singles = files.map((file) => ({ files: [file], ...costOf(file) }));
  if (values.list) {
    for (const { files, seconds, processors } of singles) {
      console.log(`${files.join()} ${seconds} ${processors.toFixed(2)}`);
    }
    return;
  }
  process.env["FLOTILLA_TEST_RUN"] = tier;
  // Tests pass this on to the commands and workers that they start. Otherwise each process would
  // strip the types from hundreds of source files again, which takes longer than most tests.
  const cache = compileCacheFolder();
  if (cache !== null) {
    process.env["NODE_COMPILE_CACHE"] ??= cache;
  }
  // Otherwise the first tests would all build it.
  findBundle("server");
  // Each running file adds listeners, and the queue bounds their number.
  process.setMaxListeners(0);
  const run = new Run(values.bail);
  const tests = (values.record ? singles : groupsOf(files)).map((group) => run.tests(group));
  await runQueue(
    [...values.check.map((name) => run.check(name)), ...tests],
    availableParallelism(),
  );
  if (values.record) {
    recordUsages(run.usages);
  }
  run.failures.forEach((failure) => console.log(`${failure}\n`));
  run.skipped.forEach((line) => console.log(`skipped: ${line}`));
  console.log(run.summary);
  if (run.failures.length > 0) {
    throw new Error("the run has failed");
  }
  if (run.skipped.length > 0 && process.env["FLOTILLA_TEST_SKIPS"] === "fail") {
    throw new Error("tests were skipped, and FLOTILLA_TEST_SKIPS=fail forbids that");
  }
}

await runProgram(main);
