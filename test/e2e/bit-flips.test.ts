import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileKinds, type FileKind, flipBit } from "../support/bit-flip.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { Client, pathOf } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/**
 * Number of bits to flip. Each flip is on the disk of a stopped node, and the three nodes take
 * turns. Use `FLIPS=25` for a long run.
 */
const flips = Number(process.env["FLIPS"] ?? 3);
const keyCount = 300;
const requestsAtOnce = 50;

test(`a flipped bit on a stopped node's disk changes no key, is reported and healed (seed ${seed})`, async (context) => {
  const random = new Prng(seed);
  const told: string[] = [];
  const { cluster, urls, directory } = await startCluster(context, {
    onLine: (_, line) => void (line.includes("damaged") && told.push(line)),
  });
  const client = new Client(urls);
  const values = new Map<string, string>();
  const write = async (node: number, key: string, value: string): Promise<void> => {
    values.set(key, value);
    const answer = await client.sendUntilAnswered(node, pathOf(key), {
      method: "PUT",
      body: value,
    });
    assert.ok(answer.status < 300, answer.text);
  };
  await inGroups(
    Array.from({ length: keyCount }, (_, number) => `key-${number}`),
    (key) => write(0, key, random.bytes(random.range(1, 1_000)).toString("base64")),
  );
  // LevelDB moves the content of its log into a table when it opens a store. So after this restart,
  // n1 has a table whose bits can be flipped.
  await cluster.restart("n1");

  let reported = 0;
  for (let flip = 0; flip < flips; flip += 1) {
    const { id } = cluster.nodes[flip % 3] ?? { id: "" };
    await cluster.ready(limits.settleMs);
    await cluster.stop(id);
    await write(flip + 1, `key-${random.range(0, keyCount)}`, `written without ${id}`);
    const kind = kindOf(flip, random);
    const where = await flipBit(
      join(directory, id, flip % 2 === 0 ? "store" : "log"),
      kind,
      random,
    );
    told.length = 0;
    await cluster.restart(id);
    await cluster.ready(limits.settleMs);

    for (const node of urls.keys()) {
      await inGroups([...values], async ([key, value]) => {
        const { status, text } = await client.sendUntilAnswered(node, pathOf(key), {});
        assert.equal(`${status} ${text}`, `200 ${value}`, `${key} through n${node + 1}: ${where}`);
      });
    }
    await untilGone(join(directory, id, "damaged"));
    context.diagnostic(`${id}: ${where}; ${told.length} lines about it`);
    reported += told.length > 0 ? 1 : 0;
  }
  // Not every flip is reported, because LevelDB neither reads nor checks a few bytes of its files.
  assert.ok(
    reported >= Math.floor(0.8 * flips),
    `only ${reported} of ${flips} flips were reported`,
  );
});

/**
 * Returns the kind of file to damage. The first flips cover each kind once. Later flips are random
 * and prefer tables, which contain most bytes of a store.
 */
function kindOf(flip: number, random: Prng): FileKind {
  const kinds = Object.keys(fileKinds) as FileKind[];
  return kinds[flip] ?? (random.chance(0.6) ? "table" : (kinds[random.range(0, 4)] ?? "table"));
}

async function inGroups<T>(all: readonly T[], visit: (item: T) => Promise<void>): Promise<void> {
  for (let start = 0; start < all.length; start += requestsAtOnce) {
    await Promise.all(all.slice(start, start + requestsAtOnce).map(visit));
  }
}

async function untilGone(path: string): Promise<void> {
  await eventually(
    `the repair that removes ${path}`,
    limits.settleMs,
    async () => !existsSync(path) || null,
  );
}
