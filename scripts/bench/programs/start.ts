import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { usageOf } from "../../lib/process-usage.ts";
import { hasEtcd } from "../etcd-cluster.ts";
import { measure } from "../measure.ts";
import { npmStart, whileRunning, withStarted } from "../started.ts";
import { type Store, withEtcd } from "../store.ts";
import { median } from "../table.ts";

/**
 * Measures young nodes as users start them: the time until they are ready, their memory, and their
 * first writes. Another checkout and etcd run in alternating rounds. The first round only fills the
 * caches of compiled code.
 */

const { values } = parseArgs({
  options: {
    release: { type: "string" },
    rounds: { type: "string", default: "5" },
    only: { type: "string", default: "clone,package,etcd" },
  },
});
const parts = values.only.split(",");
const directory = mkdtempSync(join(tmpdir(), "flotilla-start-"));
const own = resolve(import.meta.dirname, "../../..");

type Figures = Readonly<Record<string, number>>;
type Round = (isCounted: boolean) => Promise<Figures>;

async function young(store: Store, startMs: number, isCounted: boolean): Promise<Figures> {
  const usages = store.pids().map(usageOf);
  const load = { connections: 63, directory, prefix: "key", keys: 100_000, valueBytes: 256 };
  const writes = await measure(store, { ...load, workload: "write", seconds: isCounted ? 10 : 1 });
  if (writes.errors > 0) {
    throw new Error(`${writes.errors} writes failed`);
  }
  return {
    "start of three nodes, ms": startMs,
    "memory of a ready node, MiB": median(usages.map(({ rssMiB }) => rssMiB)),
    "of which private, MiB": median(usages.map(({ ownMiB }) => ownMiB)),
    "writes per second in the first 10 s": writes.requestsPerSecond,
  };
}

/** Installs the package of a checkout into a new project, and returns the path of its command. */
function install(checkout: string): string {
  const project = mkdtempSync(join(directory, "project-"));
  const npm = (cwd: string, ...args: string[]): string =>
    execFileSync("npm", [...args, "--silent"], { cwd, encoding: "utf8" });
  const file = npm(checkout, "pack", `--pack-destination=${project}`).trim().split("\n").at(-1);
  npm(project, "install", "--prefix=.", "--no-audit", "--prefer-offline", `./${file}`);
  return join(project, "node_modules/.bin/flotilla");
}

async function ofPackage(command: string): Promise<Figures> {
  const words = (...args: string[]) => ({ words: [command, ...args], cwd: directory });
  const dev = await withStarted(words("dev"), directory, async (_, startMs) => startMs);
  const line = { ready: /"url":"(.+)"/, count: 1 };
  return whileRunning(words("temporary"), line, async ([match], startMs) => {
    const url = match?.[1] ?? "";
    await fetch(`${url}/v1/kv/key`, { method: "PUT", body: "value" });
    const beganMs = performance.now();
    execFileSync(command, ["get", "key", "-e", url]);
    return {
      "flotilla dev, ms": dev,
      "flotilla temporary, ms": startMs,
      "flotilla get, ms": performance.now() - beganMs,
    };
  });
}

function roundOf(checkout: string): Round {
  const command = parts.includes("package") ? install(checkout) : null;
  const ofClone: Round = (isCounted) =>
    withStarted(npmStart(checkout), directory, (store, ms) => young(store, ms, isCounted));
  return async (isCounted) => ({
    ...(parts.includes("clone") ? await ofClone(isCounted) : {}),
    ...(command === null ? {} : await ofPackage(command)),
  });
}

const etcdRound: Round = (isCounted) => {
  const beganMs = performance.now();
  return withEtcd({ directory }, (store) => young(store, performance.now() - beganMs, isCounted));
};

function summary(numbers: readonly number[]): string {
  const all = [median(numbers), Math.min(...numbers), Math.max(...numbers)];
  const [middle, low, high] = all.map(Math.round);
  return numbers.length === 0 ? "" : `${middle} (${low} to ${high})`;
}

try {
  const sides = new Map([["this checkout", roundOf(own)]]);
  if (values.release !== undefined) {
    sides.set(values.release, roundOf(resolve(values.release)));
  }
  if (parts.includes("etcd") && hasEtcd()) {
    sides.set("etcd", etcdRound);
  }
  const samples: { side: string; name: string; value: number }[] = [];
  for (let round = 0; round <= Number(values.rounds); round++) {
    for (const [side, run] of round % 2 === 0 ? sides : [...sides].toReversed()) {
      const figures = Object.entries(await run(round > 0));
      samples.push(...(round > 0 ? figures : []).map(([name, value]) => ({ side, name, value })));
    }
  }
  console.log(`| median (range) | ${[...sides.keys()].join(" | ")} |`);
  console.log(`|${" --- |".repeat(sides.size + 1)}`);
  for (const [name, row] of Map.groupBy(samples, (sample) => sample.name)) {
    const cells = [...sides.keys()].map((side) =>
      summary(row.filter((sample) => sample.side === side).map(({ value }) => value)),
    );
    console.log(`| ${name} | ${cells.join(" | ")} |`);
  }
} finally {
  rmSync(directory, { recursive: true, force: true });
}
