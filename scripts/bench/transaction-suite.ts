import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { counted } from "../../cluster/plural.ts";
import { type Load, measure, type Sample, settle } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { type Store, withFlotilla } from "./store.ts";
import { median, ms, rate, type Report, sum } from "./table.ts";
import { runWrk } from "./wrk.ts";

/** One load of a round. */
interface Row {
  readonly kind: "write" | "transaction" | "contended";
  readonly clients: number;
}

/** A measurement. `commits` has a count for each client of a contended load. */
interface Measured extends Sample {
  readonly kind: Row["kind"];
  readonly round: number;
  readonly commits: readonly number[];
}

/** The cluster, with a tag for each of its shards. */
interface Target {
  readonly store: Store;
  readonly tags: readonly number[];
  /** Its `keys` are those of one shard. */
  readonly load: Load;
}

const manyClients = 64;
const hotKeys = 10;
const rows: readonly Row[] = [
  { kind: "write", clients: 1 },
  { kind: "transaction", clients: 1 },
  { kind: "write", clients: manyClients },
  { kind: "transaction", clients: manyClients },
  { kind: "contended", clients: manyClients },
];
const labels = {
  write: "one write",
  transaction: "two writes in two shards",
  contended: `transfer among ${hotKeys} keys`,
} as const;

/** Measures transactions over two shards and single writes, in alternating rounds. */
export async function transactions(options: BenchOptions): Promise<Report> {
  if (options.shards < 2 || options.keys < 1000 * options.shards) {
    throw new Error("this suite needs at least 2 shards, and 1000 keys for each shard");
  }
  const samples = await withFlotilla(options, (store) => measureAll(store, options));
  const groupOf = ({ kind, clients }: Row) =>
    samples.filter((each) => each.kind === kind && each.connections === clients);
  const labelOf = ({ kind, clients }: Row) => `${labels[kind]}, ${counted(clients, "client")}`;
  return {
    name: "transactions",
    title: `Transactions, three nodes, ${options.shards} shards, ${options.valueBytes} B values, median of ${options.rounds}`,
    columns: ["load", "commits", "p50", "p99", "failures", "comparison"],
    rows: rows.map((row) => {
      const group = groupOf(row);
      return [
        labelOf(row),
        rate(median(group.map((each) => each.requestsPerSecond))),
        ms(median(group.map((each) => each.p50Ms))),
        ms(median(group.map((each) => each.p99Ms))),
        String(sum(group.map((each) => each.errors))),
        comparisonOf(row, group, groupOf({ ...row, kind: "write" })),
      ];
    }),
    samples,
    chart: rows.map((row) => ({
      label: labelOf(row),
      bars: [
        { name: "commits", value: median(groupOf(row).map((each) => each.requestsPerSecond)) },
      ],
    })),
    failure: samples.map(failureOf).find((each) => each !== undefined),
  };
}

/** Compares each measurement with the writes of its round, or the clients with each other. */
function comparisonOf(row: Row, group: readonly Measured[], writes: readonly Measured[]): string {
  const ratio = (figure: "p50Ms" | "requestsPerSecond"): number =>
    median(group.map((each) => each[figure] / (writes[each.round]?.[figure] ?? NaN)));
  switch (row.kind) {
    case "write":
      return "";
    case "transaction":
      return row.clients === 1
        ? `${ratio("p50Ms").toFixed(2)} times the p50 of a write`
        : `${(100 * ratio("requestsPerSecond")).toFixed(0)} % of the rate of writes`;
    case "contended": {
      const commits = group.flatMap((each) => each.commits);
      return `${Math.min(...commits)} to ${Math.max(...commits)} commits of a client in a round`;
    }
  }
}

/** Only contended transactions may fail, and only with 503, which means that nothing was done. */
function failureOf({ kind, errors, refused, requests, commits }: Measured): string | undefined {
  if (errors > refused) {
    return `${labels[kind]}: ${errors - refused} requests have failed unexpectedly`;
  }
  return requests === 0 || commits.includes(0)
    ? `${labels[kind]}: a client has committed nothing`
    : undefined;
}

async function measureAll(store: Store, options: BenchOptions): Promise<readonly Measured[]> {
  const tags = await tagsOf(store, options.shards);
  const keys = Math.floor(options.keys / options.shards);
  const load: Load = { ...options, workload: "write", connections: 1, prefix: "", keys };
  const target = { store, tags, load };
  for (const tag of tags) {
    await preload(store, { ...load, prefix: `{${tag}}`, from: 1, to: keys });
  }
  const seconds = Math.ceil(options.warmupSeconds / 3);
  for (const row of rows.filter(({ clients }) => clients > 1 && seconds > 0)) {
    await measureRow({ ...target, load: { ...load, seconds } }, row, -1);
  }
  const samples: Measured[] = [];
  for (let round = 0; round < options.rounds; round += 1) {
    // Otherwise one load would always inherit the compactions of the same other one.
    for (const row of round % 2 === 0 ? rows : rows.toReversed()) {
      samples.push(await measureRow(target, row, round));
    }
  }
  return samples;
}

/** Returns one tag for each shard. */
async function tagsOf({ urls }: Store, shards: number): Promise<readonly number[]> {
  const tags = new Map<number, number>();
  for (let tag = 0; tags.size < shards; tag += 1) {
    const response = await fetch(`${urls[0]}/v1/cluster/ring/${tag}`);
    if (!response.ok) {
      throw new Error(`the shard of a key is unknown: ${await response.text()}`);
    }
    tags.set(((await response.json()) as { readonly shard: number }).shard, tag);
  }
  return [...tags.values()];
}

async function measureRow(target: Target, row: Row, round: number): Promise<Measured> {
  const { store, tags, load } = target;
  const { kind, clients } = row;
  const isContended = kind === "contended";
  const file = join(load.directory, "commits.txt");
  // wrk counts by thread, so each contending client needs its own.
  const threads = isContended ? clients : Math.min(clients, store.urls.length);
  const requests = isContended ? contendedLua(file) : separateLua(kind, load.keys, threads);
  const lua = `local tags = { ${tags.join(", ")} }${transactionLua}${requests}`;
  await settle([store], 3);
  console.log(`${round < 0 ? "warming up" : `round ${round + 1}`}: ${labels[kind]}`);
  const sample = await measure(store, { ...load, connections: clients }, (options) =>
    runWrk(options, { lua, threads }),
  );
  const commits = isContended ? (await readFile(file, "utf8")).trim().split(" ").map(Number) : [];
  return { ...sample, kind, round, commits };
}

const transactionLua = `
local json = { ["content-type"] = "application/json" }
local function transaction(first, second)
  return wrk.format("POST", "/v1/txn", json, '{"success":[' .. first .. ',' .. second .. ']}')
end
local function twoOf(count)
  local first = math.random(count)
  return first, (first + math.random(count - 1) - 1) % count + 1
end
`;

/** Returns Lua whose requests never meet: each thread goes through its own keys in order. */
function separateLua(kind: Row["kind"], keys: number, threads: number): string {
  const request =
    kind === "write"
      ? `put("%7B" .. tags[a] .. "%7D" .. number)`
      : "transaction(putOf(tags[a], number), putOf(tags[b], number))";
  return `
local sent = 0
local function putOf(tag, number)
  return '{"op":"put","key":"{' .. tag .. '}' .. number .. '","value":"' .. slice(valueBytes) .. '"}'
end
function request()
  sent = (sent + 1) % ${Math.floor(keys / threads)}
  local number = sent * ${threads} + seed
  local a, b = twoOf(#tags)
  return ${request}
end
`;
}

/** Returns Lua that transfers between a few keys, and writes each thread's commits to `file`. */
function contendedLua(file: string): string {
  return `
commits, refused = 0, 0
-- Reading the file of values would give the first threads a head start.
function init() math.randomseed(os.time() + seed * 7919) end
local function incrementOf(key, by)
  return '{"op":"increment","key":"{' .. tags[key % #tags + 1] .. '}hot' .. key .. '","by":"' .. by .. '"}'
end
function request()
  local from, to = twoOf(${hotKeys})
  return transaction(incrementOf(from, -1), incrementOf(to, 1))
end
function response(status)
  if status == 200 then commits = commits + 1 elseif status == 503 then refused = refused + 1 end
end
local report = done
function done(...)
  local file = assert(io.open(${JSON.stringify(file)}, "w"))
  for _, thread in ipairs(threads) do file:write(thread:get("commits"), " ") end
  file:close()
  report(...)
end
`;
}
