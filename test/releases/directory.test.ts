import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { globSync, readdirSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { previousRecording, previousRelease, unpackRelease } from "../e2e/previous-release.ts";
import { freePorts } from "../support/cluster.ts";
import { limits, notInGate } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Checkout, killDuringStart } from "./checkout.ts";
import { unpack, type RecordedDirectory, type RecordedProbe } from "./directory.ts";
import { checkProbes } from "./probes.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));

/** Writes the recorded directory of a release into `data`, and returns its probes. */
async function unpackRecorded(release: string, data: string): Promise<readonly RecordedProbe[]> {
  const text = await readFile(join(recorded, `${release}.directory.json`), "utf8");
  const { files, probes } = JSON.parse(text) as RecordedDirectory;
  await unpack(files, data);
  assert.ok(probes.length > 0);
  return probes;
}

for (const file of readdirSync(recorded).filter((name) => name.endsWith(".directory.json"))) {
  const release = file.replace(".directory.json", "");
  test(
    `a node finds everything in a data directory of ${release}`,
    { timeout: limits.jobMs },
    async (context) => {
      const data = await temporaryDirectory(context);
      const probes = await unpackRecorded(release, data);
      await checkout.run(data, (url) => checkProbes(url, probes));
    },
  );

  test(
    `a data directory of ${release} stays whole if its first start is killed`,
    release === "5aaf3e4c" ? {} : notInGate,
    async (context) => {
      const data = await temporaryDirectory(context);
      const probes = await unpackRecorded(release, data);
      const port = await freePorts(3);
      await killDuringStart(data, () => [checkout.start(data, port)]);
      await checkout.run(data, (url) => checkProbes(url, probes));
    },
  );
}

test(`A directory of ${previousRecording} opens whole, and ${previousRecording} opens it again afterwards`, async (context) => {
  const folder = await temporaryDirectory(context);
  if ((await unpackRelease(previousRelease, folder)) === null) {
    return context.skip(`this copy lacks the commit ${previousRelease.commit}`);
  }
  const previous = new Checkout(folder);
  // The way back is open only until the level rises.
  const held = [`--feature-level=${previousRelease.featureLevel}`];

  await context.test("with every kind of data", async (own) => {
    const data = await temporaryDirectory(own);
    const probes = await unpackRecorded(previousRecording, data);
    const reads = probes.filter(({ isAfterWrite }) => !isAfterWrite);
    await checkout.run(data, (url) => checkProbes(url, reads), held);
    await previous.run(data, (url) => checkProbes(url, probes));
  });

  await context.test("with keys that both have overwritten and deleted", async (own) => {
    const data = await temporaryDirectory(own);
    const expected = new Map<string, string>();
    // Each start moves the last turn's rows into tables, above the older rows of the same keys.
    for (const [turn, version] of [previous, previous, checkout, checkout].entries()) {
      const use = async (url: string): Promise<void> => {
        await checkKeys(url, expected);
        await changeKeys(url, expected, turn);
      };
      await version.run(data, use, held);
    }
    assert.ok(globSync("**/*.ldb", { cwd: data }).length > 0, "the directory has tables");
    await previous.run(data, (url) => checkKeys(url, expected));
  });
});

const keys = Array.from({ length: 3000 }, (_, at) => `key/${hash("sha1", String(at))}`);
const batches = Array.from({ length: keys.length / 100 }, (_, at) =>
  keys.slice(100 * at, 100 * (at + 1)),
);

/** Writes all keys in turn 0. A later turn overwrites some keys, and deletes some. */
async function changeKeys(url: string, expected: Map<string, string>, turn: number): Promise<void> {
  await using client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  for (const batch of batches) {
    const operations = batch
      .filter((_, at) => at % (turn + 1) === 0)
      .map((key, at) =>
        turn > 0 && at % 4 === turn
          ? ({ op: "delete", key } as const)
          : ({ op: "put", key, value: hash("sha512", `${key} ${turn}`) } as const),
      );
    const results = await client.batch(operations);
    assert.ifError(results.find((result) => result instanceof Error));
    for (const operation of operations) {
      if (operation.op === "put") {
        expected.set(operation.key, operation.value);
      } else {
        expected.delete(operation.key);
      }
    }
  }
}

/** Compares a list of all keys, and a read of each one, with the expected values. */
async function checkKeys(url: string, expected: ReadonlyMap<string, string>): Promise<void> {
  await using client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  const listed = await Array.fromAsync(client.list({ prefix: "key/" }));
  assert.deepEqual(new Map(listed.map((entry) => [entry.key, entry.text()])), expected);
  for (const batch of batches) {
    const entries = await Promise.all(batch.map((key) => client.get(key)));
    assert.deepEqual(
      entries.map((entry) => entry?.text()),
      batch.map((key) => expected.get(key)),
    );
  }
}
