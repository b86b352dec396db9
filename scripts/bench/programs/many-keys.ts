import { rmSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { versionOf } from "../../lib/ecosystem.ts";
import { runProgram } from "../../lib/program.ts";
import { withConsul } from "../consul-cluster.ts";
import { connect } from "../many-keys/clients.ts";
import { type KeySet, type Row, rows, valueBytes } from "../many-keys/rows.ts";
import { Side } from "../many-keys/side.ts";
import { printLatencies, printMemory, printRates } from "../many-keys/tables.ts";
import { settle } from "../measure.ts";
import { npmStart, withStarted } from "../started.ts";
import { type Store, withEtcd } from "../store.ts";
import { rate } from "../table.ts";

/**
 * Loads, lists, counts and deletes many keys in three nodes of each store, in alternating rounds.
 * One more round runs each row beside a light client, for `--light-seconds`. 0 leaves it out.
 * Unless `--rows` has `load` or `delete`, all rounds read the same keys.
 */

const { values } = parseArgs({
  options: {
    keys: { type: "string", default: "100000" },
    rounds: { type: "string", default: "3" },
    rows: { type: "string", default: Object.keys(rows).join() },
    stores: { type: "string", default: "etcd,consul" },
    release: { type: "string" },
    "light-seconds": { type: "string", default: "8" },
  },
});

type Starter = (use: (store: Store) => Promise<void>) => Promise<void>;

/** A store that can be started. */
interface Entrant {
  readonly name: string;
  readonly start: Starter;
  readonly checkout?: string;
}

/** With fewer keys, a short page would not be full. */
const keysMin = 10_000;
const warmUpKeys = 20_000;
const settleSeconds = 15;
const ownCheckout = resolve(import.meta.dirname, "../../..");
const directory = await mkdtemp(join(tmpdir(), "flotilla-many-keys-"));
process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));

function numberOf(name: "keys" | "rounds" | "light-seconds", min: number): number {
  const number = Number(values[name]);
  if (!Number.isInteger(number) || number < min) {
    throw new Error(`--${name} must be a whole number of at least ${min}`);
  }
  return number;
}

function chosenRows(): readonly Row[] {
  const names = values.rows.split(",");
  if (names.some((name) => !Object.hasOwn(rows, name))) {
    throw new Error(`--rows takes some of ${Object.keys(rows).join()}`);
  }
  const writes = names.includes("load") || names.includes("delete");
  return Object.entries<Row>(rows)
    .filter(([name, row]) => (row.writes === true ? writes : names.includes(name)))
    .map(([, row]) => row);
}

function flotillaIn(name: string, checkout: string): Entrant {
  return { name, checkout, start: (use) => withStarted(npmStart(checkout), directory, use) };
}

function otherStore(program: string): Entrant {
  if (program !== "etcd" && program !== "consul") {
    throw new Error("--stores takes some of etcd,consul, or none");
  }
  const version = versionOf(program);
  if (version === null) {
    throw new Error(`${program} is missing: run scripts/install-ecosystem.sh ${program}`);
  }
  return program === "etcd"
    ? { name: `etcd ${version}`, start: (use) => withEtcd({ directory }, use) }
    : { name: `Consul ${version}`, start: (use) => withConsul({ directory }, use) };
}

/** Starts one store after the other, and calls `use` while all of them run. */
async function withSides(
  [entrant, ...rest]: readonly Entrant[],
  sides: readonly Side[],
  use: (sides: readonly Side[]) => Promise<void>,
): Promise<void> {
  if (entrant === undefined) {
    return use(sides);
  }
  return entrant.start(async (store) => {
    const { dialect, urls } = store;
    const target = { dialect, urls, directory, checkout: entrant.checkout ?? ownCheckout };
    const side = new Side(entrant.name, store, target, await connect(target));
    await withSides(rest, [...sides, side], use).finally(() => side.close());
  });
}

/** Runs a step for each side, after the background work of all stores has ended. */
async function inTurn(sides: readonly Side[], step: (side: Side) => Promise<unknown>) {
  const stores = sides.map(({ store }) => store);
  for (const side of sides) {
    await settle(stores, settleSeconds);
    await step(side);
  }
}

async function warmUp({ client }: Side, chosen: readonly Row[]): Promise<void> {
  const keys = { prefix: "warm/", count: warmUpKeys };
  for (const row of [rows.load, ...chosen.filter(({ writes }) => writes !== true), rows.delete]) {
    await row.run(client, keys);
  }
}

async function measure(sides: readonly Side[], plan: Plan): Promise<void> {
  const { chosen, rounds, lightMs, count } = plan;
  const writes = chosen.includes(rows.load);
  const keysOf = (round: number): KeySet => ({ prefix: `many${writes ? round : 0}/`, count });
  for (const side of sides) {
    await warmUp(side, chosen);
    if (!writes) {
      await rows.load.run(side.client, keysOf(0));
    }
  }
  for (let round = 0; round < rounds; round++) {
    for (const row of chosen) {
      await inTurn(round % 2 === 0 ? sides : sides.toReversed(), async (side) => {
        const found = await side.measureRate(row, keysOf(round));
        console.log(`${row.label}, ${side.name}: ${found === null ? "-" : rate(found)}`);
      });
    }
  }
  console.log(`\n${count.toLocaleString("en")} keys of ${valueBytes} bytes, ${rounds} rounds`);
  printRates(sides, chosen);
  if (lightMs > 0) {
    for (const row of chosen) {
      // The speed of a machine drifts, so the usual latency has a sample before each row.
      await inTurn(sides, async (side) => {
        await side.measureUsual(lightMs / 2);
        await side.measureLatency(row, keysOf(rounds), lightMs);
      });
    }
    printLatencies(sides, chosen);
  }
  printMemory(sides, chosen);
}

interface Plan {
  readonly chosen: readonly Row[];
  readonly count: number;
  readonly rounds: number;
  readonly lightMs: number;
}

await runProgram(async () => {
  const plan: Plan = {
    chosen: chosenRows(),
    count: numberOf("keys", keysMin),
    rounds: numberOf("rounds", 1),
    lightMs: 1000 * numberOf("light-seconds", 0),
  };
  const entrants = [
    flotillaIn("Flotilla", ownCheckout),
    ...(values.release === undefined ? [] : [flotillaIn("release", resolve(values.release))]),
    ...(values.stores === "none" ? [] : values.stores.split(",").map(otherStore)),
  ];
  await withSides(entrants, [], (sides) => measure(sides, plan));
});
