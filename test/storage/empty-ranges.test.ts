import assert from "node:assert/strict";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { CursorMerge } from "../../storage/disk/cursor-merge.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const keyOf = (at: number) => Buffer.from(` ${10_000 + at}`);
const numbers = (from: number, to: number) =>
  Array.from({ length: to - from }, (_, at) => from + at);

/** Opens a store in which the keys 0 to 1,499 are deleted. `live` has the keys that exist. */
async function open(context: TestContext) {
  const path = join(await temporaryDirectory(context), "data");
  const directory = await DataDirectory.open({ path, nodeId: NodeId("n1"), clusterId: null });
  const level = directory.levels.state;
  const live = new Set<number>();
  const write = async (puts: readonly number[], deletions: readonly number[] = []) => {
    const batch = level.batch();
    puts.forEach((at) => batch.put(keyOf(at), keyOf(at)));
    deletions.forEach((at) => batch.del(keyOf(at)));
    await batch.write(false);
    puts.forEach((at) => live.add(at));
    deletions.forEach((at) => live.delete(at));
  };
  /** Takes the moment of a scan. The result checks its first row. */
  const begin = (from: number, to: number) => {
    const iterator = level.iterate({ gte: keyOf(from), lt: keyOf(to) });
    const first = Math.min(...live.values().filter((at) => at >= from && at < to));
    return async () => {
      const [row] = await iterator.next(1);
      await iterator.close();
      assert.equal(row ? Number(Buffer.from(row[0]).toString()) - 10_000 : Infinity, first);
    };
  };
  await write([], numbers(0, 1500));
  return { write, begin, live, [Symbol.asyncDispose]: () => directory.close() };
}

test("the first row of a range does not pass the same deletions again and again", async (context) => {
  await using store = await open(context);
  await store.write(numbers(1500, 1600));
  await store.begin(0, 9000)();
  await store.begin(0, 9000)();
  const steps = context.mock.method(CursorMerge.prototype, "next");
  for (let at = 1500; at < 1600; at++) {
    await store.write([at + 100], [at]);
    await store.begin(0, 9000)();
  }
  assert.ok(steps.mock.callCount() <= 300, `${steps.mock.callCount()} steps`);
});

test(`a scan that skips deletions has the first row of its moment (seed ${seed})`, async (context) => {
  const random = new Prng(seed);
  await using store = await open(context);
  const scans: (() => Promise<void>)[] = [];
  for (let step = 0; step < 4000; step++) {
    const choice = random.range(0, 10);
    if (choice < 2) {
      await store.write([random.range(0, 1700)]);
    } else if (choice < 4) {
      await store.write(
        [],
        [...store.live].filter(() => random.chance(0.7)),
      );
    } else if (choice < 7) {
      const from = random.pick([0, 0, 200, random.range(0, 1600)]);
      scans.push(store.begin(from, random.pick([9000, 9000, from + random.range(0, 1500)])));
    } else {
      await scans.splice(random.range(0, scans.length + 1) - 1, 1)[0]?.();
    }
  }
  await Promise.all(scans.map((check) => check()));
});
