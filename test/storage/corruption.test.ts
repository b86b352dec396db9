import assert from "node:assert/strict";
import { cp, open, readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import type { DataDirectoryOptions } from "../../storage/directory/directory-options.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { unlessDamaged } from "../../cluster/multiraft/replica/confined-damage.ts";
import type { RecoveredShard } from "../../cluster/multiraft/interfaces/store.ts";
import { openRecord } from "../../storage/disk/checksum.ts";
import type { Database } from "../../storage/disk/database.ts";
import { stateKey, stateKeyTail, statePrefix } from "../../storage/disk/keys.ts";
import { Actor, dump, readApplied, table } from "./actor.ts";
import { usedLength } from "../support/bit-flip.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import type { Turn } from "./workload.ts";
import { generateTurns } from "./workload.ts";

/** Number of cases per database, damage and kind of file. `CORRUPTION_RUNS=50` runs more. */
const runs = Number(process.env["CORRUPTION_RUNS"] ?? 2);

const n1 = NodeId("n1");

const fileKinds = {
  log: /^\d+\.log$/,
  table: /^\d+\.ldb$/,
  MANIFEST: /^MANIFEST-/,
  CURRENT: /^CURRENT$/,
  LOG: /^LOG$/,
  LOCK: /^LOCK$/,
} as const;

const damages = {
  "flipped bit": async (path: string, random: Prng): Promise<void> => {
    const bytes = await readFile(path);
    const at = random.range(0, usedLength(bytes));
    bytes[at] = (bytes[at] ?? 0) ^ (1 << random.range(0, 8));
    await writeFile(path, bytes);
  },
  "zeroed page": async (path: string, random: Prng): Promise<void> => {
    const bytes = await readFile(path);
    const page = 4096 * random.range(0, Math.ceil(usedLength(bytes) / 4096));
    bytes.subarray(page, page + 4096).fill(0);
    await writeFile(path, bytes);
  },
  "garbage page": async (path: string, random: Prng): Promise<void> => {
    const file = await open(path, "r+");
    const page = 4096 * random.range(0, Math.ceil(usedLength(await readFile(path)) / 4096));
    await file.write(random.bytes(64), 0, 64, page);
    await file.close();
  },
  truncated: async (path: string, random: Prng): Promise<void> => {
    await truncate(path, random.range(0, usedLength(await readFile(path))));
  },
  emptied: async (path: string): Promise<void> => truncate(path, 0),
  deleted: async (path: string): Promise<void> => rm(path),
} as const;

/**
 * The allowed results of damage. Any other result means that the store returned wrong data.
 *
 * - `harmless`: nothing is missing.
 * - `refused`: the store does not open.
 * - `healing`: some replicas are quarantined until other nodes have sent their state.
 */
type Outcome = "harmless" | "refused" | "healing";

for (const [world, isAlone] of [
  ["a node with peers notices damage to any file of LevelDB and gives up what it cost", false],
  [
    "a node without peers notices damage to any file of LevelDB and refuses to start or to read it",
    true,
  ],
] as const) {
  test(`${world} (seed ${seed})`, async (context) => {
    const random = new Prng(seed);
    const parent = await temporaryDirectory(context);
    const origin = join(parent, "origin");
    const turns = generateTurns(random.range(0, 2 ** 31), 250);
    await live(optionsFor(origin), turns, isAlone);
    const expected = turns.at(-1)?.expected ?? "";
    // Open a copy, not `origin`. Opening a store moves the records of its log file to a table, but
    // the damage below must also hit log files with turns in them.
    const whole = join(parent, "whole");
    await cp(origin, whole, { recursive: true });
    const undamaged = await outcome(optionsFor(whole), expected, isAlone);
    assert.equal(undamaged, "harmless", "the store must be intact before the damage");

    const rows: string[] = [];
    for (const [kind, pattern] of Object.entries(fileKinds)) {
      for (const [name, damage] of Object.entries(damages)) {
        const counts: Record<Outcome, number> = { harmless: 0, refused: 0, healing: 0 };
        for (let run = 0; run < 2 * runs; run++) {
          const path = join(parent, "copy");
          await cp(origin, path, { recursive: true });
          const folder = join(path, run % 2 === 0 ? "store" : "log");
          const files = (await readdir(folder)).filter((file) => pattern.test(file));
          const victim = files[random.range(0, files.length)];
          assert.ok(victim !== undefined, `there is a file of kind ${kind}`);
          if (usedLength(await readFile(join(folder, victim))) > 0 || name === "deleted") {
            await damage(join(folder, victim), random);
          }
          const first = await outcome(optionsFor(path), expected, isAlone);
          const again = await outcome(optionsFor(path), expected, isAlone);
          assert.equal(again, first, `${folder}, ${kind}, ${name}: opened again`);
          counts[first]++;
          await rm(path, { recursive: true });
        }
        assert.equal(counts[isAlone ? "healing" : "refused"], 0, `${kind}, ${name}`);
        rows.push(
          `${kind.padEnd(9)}${name.padEnd(14)}${String(counts.refused).padStart(8)}` +
            `${String(counts.healing).padStart(9)}${String(counts.harmless).padStart(10)}`,
        );
      }
    }
    context.diagnostic("file     damage         refused  healing  harmless");
    rows.forEach((row) => context.diagnostic(row));
  });
}

function optionsFor(path: string): DataDirectoryOptions {
  return {
    path,
    nodeId: n1,
    clusterId: null,
    // The buffer is small, so that the store has several tables and a log that is not empty.
    writeBufferBytes: 128 * 1024,
  };
}

async function live(
  options: DataDirectoryOptions,
  turns: readonly Turn[],
  isAlone: boolean,
): Promise<void> {
  const directory = await DataDirectory.open(options);
  const founders = [n1, ...(isAlone ? [] : ["n2", "n3"].map(NodeId))];
  await directory.remember({ clusterId: "blue", founders: instancesOf(founders) });
  const store = new DatabaseLogStore(directory.databases, directory.turnMarker);
  await store.recover();
  const actor = new Actor(directory.database, store);
  for (const turn of turns) {
    await actor.run(turn);
  }
  await store.collectGarbage();
  await directory.close();
}

async function outcome(
  options: DataDirectoryOptions,
  expected: string,
  isAlone: boolean,
): Promise<Outcome> {
  let directory: DataDirectory;
  try {
    directory = await DataDirectory.open(options);
  } catch (error) {
    return refusal(error);
  }
  try {
    const { database, databases, turnMarker, damage } = directory;
    for (const { gte } of damage.lost.all) {
      assert.throws(() => database.getSync(gte), { code: "corrupt" });
    }
    const store = new DatabaseLogStore(databases, turnMarker, undefined, {
      keys: damage.keys,
      isReplicated: () => !isAlone,
      settled: () => damage.settled(),
    });
    const recovered = await store.recover();
    const sound = recovered.filter(({ isQuarantined }) => !isQuarantined);
    if (damage.lost.all.length > 0) {
      checkIntactRows(database, sound, expected);
      return "refused";
    }
    const found: { shard: number }[] = JSON.parse(await dump(database, sound));
    const whole: { shard: number }[] = JSON.parse(expected);
    const quarantined = new Set<number>(
      recovered.filter(({ isQuarantined }) => isQuarantined).map(({ shard }) => shard),
    );
    // If all records of a replica are lost, the store cannot list this replica. But it knows that
    // replicas may be missing.
    const listed = new Set<number>(recovered.map(({ shard }) => shard));
    const wanted = whole.filter(
      ({ shard }) => !quarantined.has(shard) && !(store.hasLostTurns && !listed.has(shard)),
    );
    assert.deepEqual(found, wanted, "wrong data was served");
    return quarantined.size > 0 || store.hasLostTurns ? "healing" : "harmless";
  } catch (error) {
    return refusal(error);
  } finally {
    await directory.close();
  }
}

/** Checks that each row of a store with lost ranges is right, or gives an error. */
function checkIntactRows(
  database: Database,
  replicas: readonly RecoveredShard[],
  expected: string,
): void {
  const whole: { shard: number; records: [string, string][] }[] = JSON.parse(expected);
  for (const { shard } of replicas) {
    const prefix = statePrefix(shard, readApplied(database, shard).generation);
    const wanted = new Map(whole.find((each) => each.shard === shard)?.records);
    for (let number = 0; number < 256; number++) {
      const key = stateKey(prefix, table, Buffer.from(`key-${number}`));
      const record = unlessDamaged(() => database.getSync(key));
      const value = record && Buffer.from(openRecord(stateKeyTail(key), record)).toString();
      assert.ok(value === null || value === wanted.get(`key-${number}`), "wrong data was served");
    }
  }
}

function refusal(error: unknown): "refused" {
  assert.ok(error instanceof StoreFailure, String(error));
  assert.equal(error.code, "corrupt", error.message);
  assert.match(error.message, /restore a backup into a new cluster|see docs\/damaged-disks.md$/);
  return "refused";
}

function instancesOf(founders: readonly NodeId[]): ReadonlyMap<NodeId, string> {
  return new Map(founders.map((id) => [id, `instance of ${id}`]));
}
