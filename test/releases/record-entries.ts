// Records `NAME.entries.br`. The tests of a release apply many logs. This program keeps those that
// run code of the release which no shorter log runs, and lets the release tell their effects.
import { spawnSync } from "node:child_process";
import { globSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Session } from "node:inspector/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { writeArchive } from "./archive.ts";
import { effectsOf, type Log, machineFor, type RecordedLog } from "./entries.ts";

const here = join(import.meta.dirname, "../..");
const [name, folder = here] = process.argv.slice(2);
if (name === undefined) {
  console.error("usage: node test/releases/record-entries.ts NAME [folder of the release]");
  process.exit(2);
}
const root = resolve(folder);

/** The entries after which the coverage is read. */
const stepEntries = 10;
/** A log may have so many bytes for each block of code that it adds. */
const bytesPerBlock = 2500;

/** Runs the tests of the release that apply entries in memory, and returns their logs. */
function collectLogs(logs: string): readonly Log[] {
  const scripted = "{*restore*,*recovery*,*backups,closure,closed-reads,jumps,machines,reader-m*}";
  const tests = [
    ...globSync("test/storage/**/*.test.ts", { cwd: root }).filter((file) =>
      /harness\.ts|moving-shards/.test(readFileSync(join(root, file), "utf8")),
    ),
    ...globSync(`test/sim/node/${scripted}.test.ts`, { cwd: root }),
    ...globSync("test/sim/{large/commands,namespaces/l*,archive/standby}.test.ts", { cwd: root }),
  ];
  const seeds = ["all", "node", "namespaces", "commands"].flatMap((world) =>
    ["1", "2"].map((seed) => ["test/sim/simulate.ts", world, "--seed", seed]),
  );
  const collector = `--import=${join(import.meta.dirname, "collect-entries.ts")}`;
  const env = { ...process.env, FLOTILLA_LOGS: logs, SEED: "1" };
  for (const program of [...tests.map((file) => [file]), ...seeds]) {
    spawnSync(process.execPath, [collector, ...program], {
      cwd: root,
      env,
      stdio: "ignore",
      timeout: 60_000,
    });
  }
  return globSync(join(logs, "*.json")).flatMap((file) => JSON.parse(readFileSync(file, "utf8")));
}

const inspector = new Session();
inspector.connect();
await inspector.post("Profiler.enable");
await inspector.post("Profiler.startPreciseCoverage", { callCount: true, detailed: true });

/** Returns the blocks of the release's source that have run since the last call. */
async function takeBlocks(): Promise<readonly string[]> {
  const { result } = await inspector.post("Profiler.takePreciseCoverage");
  return result
    .filter(({ url }) => url.startsWith(pathToFileURL(root).href) && !url.includes("/test/"))
    .flatMap(({ scriptId, functions }) =>
      functions.flatMap(({ ranges }) =>
        ranges.flatMap(({ startOffset, count }) => (count > 0 ? `${scriptId} ${startOffset}` : [])),
      ),
    );
}

const sizeOf = ({ entries }: Log): number =>
  entries.reduce((sum, [, payload]) => sum + payload.length / 2 + 30, 0);

/** Returns the longest beginning of a log that is worth its size, or null. Adds to `covered`. */
async function worthwhile(log: Log, covered: Set<string>): Promise<RecordedLog | null> {
  const machine = await machineFor(root, log);
  await takeBlocks();
  const effects: string[] = [];
  const added = new Set<string>();
  let best: { log: RecordedLog; blocks: readonly string[]; gain: number } | null = null;
  for (const effect of effectsOf(machine, log)) {
    effects.push(effect);
    if (effects.length % stepEntries === 0 || effects.length === log.entries.length) {
      (await takeBlocks()).forEach((block) => covered.has(block) || added.add(block));
      const part = { ...log, entries: log.entries.slice(0, effects.length), effects: [...effects] };
      const gain = added.size * bytesPerBlock - sizeOf(part);
      best = gain > (best?.gain ?? 0) ? { log: part, blocks: [...added], gain } : best;
    }
  }
  best?.blocks.forEach((block) => covered.add(block));
  return best?.log ?? null;
}

/** Returns the next effect, or the error of an entry that must throw. */
function nextOf(effects: Generator<string>): string | Error {
  try {
    return effects.next().value;
  } catch (error) {
    return error as Error;
  }
}

/**
 * Cuts a log before the first entry that throws, or has another effect in this version. Tests also
 * apply entries that no node sends, such as a lock command with an Idempotency-Key below level 7.
 * Any other difference that is reported here is a bug.
 */
async function agreedPart(log: Log): Promise<Log> {
  const theirs = effectsOf(await machineFor(root, log), log);
  const ours = effectsOf(await machineFor(here, log), log);
  const count = log.entries.findIndex((entry, at) => {
    const [expected, actual] = [nextOf(theirs), nextOf(ours)];
    if (typeof expected === "string" && expected !== actual) {
      console.log(`entry ${at + 1} of a ${log.kind} log (${entry}): ${actual}, not ${expected}`);
    }
    return expected !== actual;
  });
  return count < 0 ? log : { ...log, entries: log.entries.slice(0, count) };
}

const temporary = mkdtempSync(join(tmpdir(), "flotilla-logs-"));
const logs = collectLogs(temporary).toSorted((a, b) => sizeOf(a) - sizeOf(b));
rmSync(temporary, { recursive: true });
const covered = new Set<string>();
const chosen: RecordedLog[] = [];
for (const log of logs) {
  const part = await worthwhile(await agreedPart(log), covered);
  chosen.push(...(part === null ? [] : [part]));
}
await writeArchive(`${name}.entries`, chosen);
const entries = chosen.flatMap((log) => log.entries).length;
console.log(`kept ${chosen.length} of ${logs.length} logs, with ${entries} entries`);
