import { cpSync, globSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { constants, tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { faultKinds } from "../chaos/plan.ts";
import { SmallDisks } from "../chaos/small-disks.ts";
import { storedKeysOf } from "../chaos/stored-keys.ts";
import { Soak } from "./soak.ts";
import { Stage } from "./stage.ts";

const usage = `npm run soak -- [--minutes 60] [--seed N] [--stored-keys N] [--keep DIR]

Runs one cluster of real processes with all workloads, operations and faults, and checks its
guarantees and its use of resources. Needs Linux.

--minutes N      the test ends with the first round that passes this time (60)
--seed N         decides the operations of each round (a random one)
--stored-keys N  the cluster gets this many keys before the time begins (0)
--keep DIR       where a failure leaves its logs and its history (chaos-results)`;

interface Settings {
  readonly minutes: number;
  readonly seed: number;
  readonly storedKeys: number;
  readonly keep: string;
}

/** Returns the settings, or null for `--help`. Throws if an argument is wrong. */
function readSettings(): Settings | null {
  const { values } = parseArgs({
    options: {
      minutes: { type: "string", default: "60" },
      seed: { type: "string", default: String(Math.floor(Math.random() * 1e6)) },
      "stored-keys": { type: "string", default: "0" },
      keep: { type: "string", default: "chaos-results" },
      help: { type: "boolean", default: false },
    },
  });
  const { minutes, seed, keep, help } = values;
  if (!/^\d*\.?\d+$/.test(minutes) || Number(minutes) === 0) {
    throw new Error(`--minutes must be a number above 0, not "${minutes}"`);
  }
  if (!/^\d{1,9}$/.test(seed)) {
    throw new Error(`--seed must be a whole number of up to nine digits, not "${seed}"`);
  }
  const storedKeys = storedKeysOf(values["stored-keys"]);
  if (keep === "") {
    throw new Error("--keep must name a directory");
  }
  if (help) {
    return null;
  }
  if (process.platform !== "linux") {
    throw new Error("the soak test reads /proc, so it needs Linux");
  }
  // A directory that cannot be made should not show only after an hour.
  mkdirSync(keep, { recursive: true });
  return { minutes: Number(minutes), seed: Number(seed), storedKeys, keep };
}

/** Resolves to the exit code. Listeners for `exit` then kill the processes and delete the data. */
async function soakWith({ minutes, seed, storedKeys, keep }: Settings): Promise<number> {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-soak-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  const canMount = SmallDisks.arePossible();
  const faults = faultKinds.filter((kind) => canMount || kind !== "disk-full");
  console.log(`seed ${seed}${canMount ? "" : "; no full disks, which need the right to mount"}`);
  const { promise: surprised, reject } = Promise.withResolvers<never>();
  const onSurprise = (what: string): void => reject(new Error(`surprise: ${what}`));
  process.on("uncaughtException", (error) => onSurprise(error.stack ?? String(error)));
  let soak: Soak | undefined;
  try {
    const options = {
      seed,
      minutes,
      storedKeys,
      faults,
      directory,
      print: console.log,
      onSurprise,
    };
    soak = new Soak(await Promise.race([surprised, Stage.start(options)]));
    await Promise.race([surprised, soak.run()]);
    console.log(`seed ${seed} has passed`);
    return 0;
  } catch (error) {
    console.error(`seed ${seed} has FAILED: ${error instanceof Error ? error.message : error}`);
    const kept = join(keep, `soak-${seed}`);
    mkdirSync(kept, { recursive: true });
    soak?.round?.save(join(kept, "history.json"));
    writeFileSync(join(kept, "samples.json"), JSON.stringify(soak?.samples ?? []));
    // The last lines of the logs are still on their way.
    await delay(500);
    for (const log of globSync("*.log", { cwd: directory })) {
      cpSync(join(directory, log), join(kept, log));
    }
    console.error(`the logs and the history of the last round are in ${kept}`);
    const stored = storedKeys > 0 ? ` --stored-keys ${storedKeys}` : "";
    console.error(`to try again: npm run soak -- --minutes ${minutes} --seed ${seed}${stored}`);
    return 1;
  }
}

// These listeners stay, because npm repeats the signal that a terminal has sent.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.on(signal, () => process.exit(128 + constants.signals[signal]));
}

let settings: Settings | null;
try {
  settings = readSettings();
} catch (error) {
  console.error(`${error instanceof Error ? error.message : error}\n\n${usage}`);
  process.exit(2);
}
if (settings === null) {
  console.log(usage);
} else {
  process.exit(await soakWith(settings));
}
