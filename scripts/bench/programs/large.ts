import { spawn } from "node:child_process";
import { createHash, randomBytes, type Hash } from "node:crypto";
import { once } from "node:events";
import { rmSync } from "node:fs";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { request, type IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { endChild } from "../../lib/end-child.ts";
import { usageOf } from "../../lib/process-usage.ts";
import { runProgram } from "../../lib/program.ts";
import { cpuSecondsOf, settle } from "../measure.ts";
import { type Store, withFlotilla } from "../store.ts";
import { median, ms, quantile } from "../table.ts";

/**
 * Measures large values on three nodes with `--memory-budget 1GiB`. Each part has a new cluster.
 *
 * `rates` alternates between Flotilla and the baseline of `file-server.ts`. Both get the same
 * plain HTTP client, which computes no digest. `long` sends one value in through the first node and
 * out through the second, while another client writes small values through all nodes. With
 * `--release`, the only part alternates between the uploads of this checkout and of another one.
 */

const MiB = 1024 * 1024;
const pieceBytes = 256 * 1024;
/** Random bytes, which no disk can compress. Each piece begins at another place in them. */
const noise = randomBytes(8 * MiB);
const writeEveryMs = 10;

const options = {
  "rate-mib": { type: "string", default: "512" },
  rounds: { type: "string", default: "3" },
  "long-mib": { type: "string", default: "4096" },
  shards: { type: "string", default: "8" },
  only: { type: "string", default: "rates,long" },
  release: { type: "string" },
} as const;

async function main(): Promise<void> {
  const { values } = parseArgs({ options });
  const count = (name: Exclude<keyof typeof options, "only" | "release">): number => {
    if (!/^[1-9]\d*$/.test(values[name])) {
      throw new Error(`--${name} must be a positive whole number`);
    }
    return Number(values[name]);
  };
  const [rateMiB, rounds, longMiB] = [count("rate-mib"), count("rounds"), count("long-mib")];
  const parts = values.only.split(",");
  if (parts.some((part) => part !== "rates" && part !== "long")) {
    throw new Error("--only takes rates, long, or both");
  }
  const directory = await mkdtemp(join(tmpdir(), "flotilla-large-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  const cluster = {
    directory: join(directory, "cluster"),
    shards: count("shards"),
    flags: [
      "--memory-budget",
      "1GiB",
      "--large-value-bytes-max",
      `${Math.max(rateMiB, longMiB)}MiB`,
    ],
  };
  if (values.release !== undefined) {
    const theirs = {
      ...cluster,
      directory: join(directory, "other"),
      checkout: resolve(values.release),
    };
    return withFlotilla(theirs, (other) =>
      withFlotilla(cluster, (own) => compareCheckouts([other, own], rateMiB, rounds)),
    );
  }
  if (parts.includes("rates")) {
    await withBaseline(join(directory, "baseline"), (baseline) =>
      withFlotilla(cluster, (store) => compareRates(store, baseline, rateMiB, rounds)),
    );
  }
  if (parts.includes("long")) {
    await withFlotilla(cluster, (store) => runLong(store, longMiB));
  }
}

async function withBaseline(directory: string, use: (url: string) => Promise<void>): Promise<void> {
  await mkdir(directory);
  const path = fileURLToPath(new URL("../file-server.ts", import.meta.url));
  const child = spawn(process.execPath, [path, directory], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  process.once("exit", () => child.kill());
  try {
    const [port] = (await once(child.stdout, "data")) as [Buffer];
    await use(`http://127.0.0.1:${Number(port.toString())}`);
  } finally {
    await endChild(child, "SIGTERM");
    await rm(directory, { recursive: true });
  }
}

async function compareRates(store: Store, baseline: string, mib: number, rounds: number) {
  const [first = "", second = ""] = store.urls;
  const sides = [
    { name: "baseline", into: baseline, from: baseline },
    { name: "Flotilla", into: first, from: second },
  ].map((side) => ({ ...side, upload: [] as number[], download: [] as number[] }));
  // Round 0 warms up. Each round has a key of its own, so that no collection runs meanwhile.
  for (let round = 0; round <= rounds; round++) {
    const size = round === 0 ? Math.min(mib, 32) : mib;
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      await settle([store], 10);
      const up = await upload(`${side.into}/v1/kv/large-${round}`, size, null);
      await settle([store], 10);
      const down = await download(`${side.from}/v1/kv/large-${round}`, size, null);
      if (round > 0) {
        side.upload.push(up);
        side.download.push(down);
        console.log(`round ${round}, ${side.name}: ${rateText(up)} up, ${rateText(down)} down`);
      }
    }
  }
  console.log(`\nOne value of ${mib} MiB, median of ${rounds}\n`);
  console.log(`| | baseline | Flotilla | ratio |\n${"| --- ".repeat(4)}|`);
  for (const way of ["upload", "download"] as const) {
    const [bare = NaN, ours = NaN] = sides.map((side) => median(side[way]));
    console.log(`| ${way} | ${rateText(bare)} | ${rateText(ours)} | ${(ours / bare).toFixed(2)} |`);
  }
}

/** Each round uploads a value alone, and one beside small writes. The other store is first. */
async function compareCheckouts(stores: readonly Store[], mib: number, rounds: number) {
  const sides = stores.map((store, at) => ({
    store,
    name: at === 0 ? "other" : "this",
    rounds: [] as Record<string, number>[],
  }));
  const failures: string[] = [];
  // Round 0 warms up.
  for (let round = 0; round <= rounds; round++) {
    const size = round === 0 ? Math.min(mib, 16) : mib;
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      const { store, name } = side;
      const send = (key: string) => () => upload(`${store.urls[0]}/v1/kv/${key}`, size, null);
      await settle(stores, 3);
      const cpuBefore = cpuSecondsOf([store]);
      const alone = await observe(store, name, send(`alone-${round}`), false);
      const cpuMs = 1000 * (cpuSecondsOf([store]) - cpuBefore);
      const beside = await observe(store, name, send(`beside-${round}`));
      failures.push(...beside.failures);
      const figures = {
        "MiB/s alone": alone.rate,
        "processor ms per MiB alone": cpuMs / size,
        "MiB/s beside small writes": beside.rate,
        "p50 of small writes, ms": quantile(beside.times, 0.5),
        "p99 of small writes, ms": quantile(beside.times, 0.99),
        "peak MiB of a node": Math.max(alone.peakMiB, beside.peakMiB),
      };
      if (round > 0) {
        side.rounds.push(figures);
        const cells = Object.values(figures).map((figure) => figure.toFixed(1));
        console.log(`round ${round}, ${name}: ${cells.join(", ")}`);
      }
    }
  }
  console.log(`\nUploads of ${mib} MiB, median of ${rounds}\n`);
  console.log(`| | other | this | ratio |\n${"| --- ".repeat(4)}|`);
  for (const label of Object.keys(sides[0]?.rounds[0] ?? {})) {
    const [other = NaN, own = NaN] = sides.map((side) =>
      median(side.rounds.map((figures) => figures[label] ?? NaN)),
    );
    console.log(
      `| ${label} | ${other.toFixed(1)} | ${own.toFixed(1)} | ${(own / other).toFixed(2)} |`,
    );
  }
  checkSmallWrites(failures);
}

async function runLong(store: Store, mib: number): Promise<void> {
  const [first = "", second = ""] = store.urls;
  const [sent, received] = [createHash("sha256"), createHash("sha256")];
  const steps = [
    await observe(store, "upload", () => upload(`${first}/v1/kv/long`, mib, sent)),
    await observe(store, "download", () => download(`${second}/v1/kv/long`, mib, received)),
  ];
  console.log(`\nOne value of ${mib} MiB, in through n1 and out through n2\n`);
  console.log(
    "| step | rate | small writes | failed | p99 | longest | peak MiB of n1, n2, n3 | with mapped files |",
  );
  console.log(`${"| --- ".repeat(8)}|\n${steps.map(({ row }) => row).join("\n")}\n`);
  const digests = [sent, received].map((hash) => hash.digest("hex"));
  console.log(`SHA-256 sent:     ${digests[0]}\nSHA-256 received: ${digests[1]}`);
  if (digests[0] !== digests[1]) {
    throw new Error("the digests differ");
  }
  checkSmallWrites(steps.flatMap((step) => step.failures));
}

function checkSmallWrites(failures: readonly string[]): void {
  if (failures.length > 0) {
    throw new Error(`${failures.length} small writes have failed, the first with ${failures[0]}`);
  }
}

/** Runs a transfer. Meanwhile records memory, and may write small values at a steady rate. */
async function observe(
  store: Store,
  name: string,
  transfer: () => Promise<number>,
  isWriting = true,
) {
  const peaks = store.pids().map((pid) => ({ pid, ownMiB: 0, rssMiB: 0 }));
  const failures: string[] = [];
  const times: number[] = [];
  const writes: Promise<unknown>[] = [];
  const ended = new AbortController();
  const running = transfer().finally(() => ended.abort());
  running.catch(() => {});
  // A write does not wait for the earlier ones, so a stall counts for all writes that it delays.
  for (let count = 0; !ended.signal.aborted; count++) {
    const startMs = performance.now();
    if (isWriting) {
      writes.push(
        writeSmall(`${store.urls[count % store.urls.length]}/v1/kv/small-${count % 1000}`).then(
          () => times.push(performance.now() - startMs),
          (error: Error) => failures.push(error.message),
        ),
      );
    }
    for (const peak of count % 10 === 0 ? peaks : []) {
      const { ownMiB, rssMiB } = usageOf(peak.pid);
      peak.ownMiB = Math.max(peak.ownMiB, ownMiB);
      peak.rssMiB = Math.max(peak.rssMiB, rssMiB);
    }
    await delay(writeEveryMs);
  }
  await Promise.all(writes);
  times.sort((a, b) => a - b);
  const memory = (["ownMiB", "rssMiB"] as const).map((kind) =>
    peaks.map((peak) => peak[kind].toFixed(0)).join(", "),
  );
  const latency = [quantile(times, 0.99), times.at(-1) ?? NaN].map(ms);
  const rate = await running;
  const peakMiB = Math.max(...peaks.map((peak) => peak.ownMiB));
  const cells = [name, rateText(rate), writes.length, failures.length, ...latency];
  return { row: `| ${[...cells, ...memory].join(" | ")} |`, failures, rate, times, peakMiB };
}

async function writeSmall(url: string): Promise<void> {
  await text(await exchange(url, "PUT", 256, [noise.subarray(0, 256)]));
}

/** Returns the rate in MiB/s. */
async function upload(url: string, mib: number, hash: Hash | null): Promise<number> {
  function* pieces(): Generator<Buffer> {
    for (let count = 0; count < (mib * MiB) / pieceBytes; count++) {
      const start = (count * 1_000_003) % (noise.length - pieceBytes);
      const piece = noise.subarray(start, start + pieceBytes);
      hash?.update(piece);
      yield piece;
    }
  }
  const startMs = performance.now();
  await text(await exchange(url, "PUT", mib * MiB, pieces()));
  return (1000 * mib) / (performance.now() - startMs);
}

/** Returns the rate in MiB/s. */
async function download(url: string, mib: number, hash: Hash | null): Promise<number> {
  const startMs = performance.now();
  let bytes = 0;
  for await (const chunk of (await exchange(url, "GET", 0, [])) as AsyncIterable<Buffer>) {
    hash?.update(chunk);
    bytes += chunk.length;
  }
  if (bytes !== mib * MiB) {
    throw new Error(`${url} has sent ${bytes} bytes instead of ${mib * MiB}`);
  }
  return (1000 * mib) / (performance.now() - startMs);
}

/** Sends a request once. Rejects unless it succeeds. */
async function exchange(url: string, method: string, bytes: number, body: Iterable<Buffer>) {
  const sending = request(url, { method, headers: { "content-length": bytes, accept: "*/*" } });
  // The answer, or its absence, tells more than a failed write.
  pipeline(body, sending).catch(() => {});
  const [answer] = (await once(sending, "response")) as [IncomingMessage];
  if ((answer.statusCode ?? 500) >= 300) {
    throw new Error(`${method} ${url}: ${answer.statusCode} ${await text(answer)}`);
  }
  return answer;
}

function rateText(mibPerSecond: number): string {
  return `${mibPerSecond.toFixed(1)} MiB/s`;
}

await runProgram(main);
