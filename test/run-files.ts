import { existsSync, mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { pathToFileURL } from "node:url";
import type { Usage } from "./costs.ts";
import { lateOptimizing } from "./support/late-optimizing.ts";
import { leftToFullRun } from "./support/limits.ts";
import { root } from "./tiers.ts";

/** The results of the tests of one process. */
export interface Outcome {
  readonly passed: number;
  readonly failed: number;
  /** Names of the skipped tests, each with its reason. */
  readonly skipped: readonly string[];
  readonly report: string;
  /** Is null if the process did not end by itself, and on other systems than Linux. */
  readonly usage: Usage | null;
}

/** The lines with which Node.js ends the report of each process. */
const totals = /^\S*ℹ (tests|suites|pass|fail|cancelled|skipped|todo|duration_ms) [\d.]+\S*\n/gm;

/**
 * Runs test files in one process. Each test has `testMs`. The process ends itself after twice as
 * long, if a leaked socket keeps it alive. It is killed after three times as long, if a test blocks
 * its event loop.
 */
export async function runFiles(files: readonly string[], testMs: number): Promise<Outcome> {
  using folder = mkdtempDisposableSync(join(tmpdir(), "flotilla-tests-"));
  const usageFile = join(folder.path, "usage");
  const preload = new URL("./support/file-process.ts", import.meta.url);
  preload.searchParams.set("limit_ms", String(2 * testMs));
  preload.searchParams.set("usage_file", usageFile);
  const stop = new AbortController();
  const end = (): void => stop.abort(new Error("the tests were stopped, or took too long"));
  const timer = setTimeout(end, 3 * testMs);
  process.once("exit", end);
  const startedMs = performance.now();
  const events = run({
    files: [programOf(files, join(folder.path, "group.mjs"))],
    cwd: root,
    execArgv: [lateOptimizing, `--test-timeout=${testMs}`, `--import=${preload.href}`],
    signal: stop.signal,
  });
  let [passed, failed] = [0, 0];
  const skipped: string[] = [];
  events.on("test:fail", () => failed++);
  events.on("test:pass", ({ name, skip, todo, details }) => {
    const reason = skip ?? todo ?? false;
    if (reason === leftToFullRun) {
      return;
    }
    if (reason !== false) {
      skipped.push(`${name}: ${reason === true ? "no reason given" : reason}`);
    } else if (details.type !== "suite") {
      passed++;
    }
  });
  const report = (await text(events.pipe(new spec()))).replaceAll(totals, "");
  clearTimeout(timer);
  process.off("exit", end);
  const seconds = (performance.now() - startedMs) / 1000;
  const usage: Usage | null = existsSync(usageFile)
    ? [seconds, Number(readFileSync(usageFile, "utf8"))]
    : null;
  return { passed, failed, skipped, report, usage };
}

/** Returns a program that runs test files. Writes it to `path` if there are several. */
function programOf(files: readonly string[], path: string): string {
  if (files.length === 1) {
    return files.join();
  }
  const urls = files.map((file) => pathToFileURL(resolve(root, file)));
  writeFileSync(path, urls.map((url) => `import ${JSON.stringify(url)};\n`).join(""));
  return path;
}
