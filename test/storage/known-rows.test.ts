import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { FilterPool } from "../../storage/state/known-rows.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";

const names = (prefix: string, count: number) =>
  Array.from({ length: count }, (_, at) => `${prefix}${at}`);
const store = (shard: ShardHarness, keys: readonly string[]) =>
  shard.apply(keys.map((key) => plain(make.put(key, "v"))));
const lost = (shard: ShardHarness, keys: readonly string[]) =>
  keys.filter((key) => shard.machine.get(bytes(key)) === null);

let rounds = 0;

/** Looks for new keys until nearly none needs a read. */
async function untilFiltered(context: TestContext, shard: ShardHarness) {
  const { mock } = context.mock.method(shard.database, "getSync");
  for (let left = 1000; left > 0; left--) {
    mock.resetCalls();
    lost(shard, names(`missing ${rounds++} `, 100));
    if (mock.callCount() < 10) {
      return mock.restore();
    }
    await new Promise(setImmediate);
  }
  assert.fail("missing keys are still read from the database");
}

test("a filter knows stored rows, unwritten rows and rows that arrive while it is built", async (context) => {
  const shard = await ShardHarness.create();
  const keys = names("stored", 3000);
  store(shard, keys);
  await shard.persist();
  await shard.restart();
  // These keys sort before the others, so the reads of a build have soon passed them.
  const add = (): void => {
    keys.push(`a${keys.length}`);
    store(shard, keys.slice(-1));
  };
  add();
  const iterate = shard.database.iterate.bind(shard.database);
  context.mock.method(shard.database, "iterate", (...range: Parameters<typeof iterate>) => {
    add();
    return iterate(...range);
  });
  await untilFiltered(context, shard);
  context.mock.restoreAll();
  await shard.persist();
  // Displace the new rows from the cache.
  lost(shard, keys.slice(0, 3000));
  assert.ok(keys.length > 3005);
  assert.deepEqual(lost(shard, keys), []);
});

test("a snapshot drops the filter of the state that it replaces", async (context) => {
  const [leader, follower] = [await ShardHarness.create(), await ShardHarness.create()];
  const keys = names("k", 500);
  store(leader, keys);
  await leader.persist();
  await untilFiltered(context, follower);
  await leader.sendSnapshot(follower);
  assert.deepEqual(lost(follower, keys), []);
  await untilFiltered(context, follower);
  assert.deepEqual(lost(follower, keys), []);
});

test("filters stay within their memory, and forget no key when it is used up", () => {
  const hosted = new Set([1, 2]);
  const pool = new FilterPool(64 * 1024, (shard) => hosted.has(shard));
  const keys = names("k", 50_000).map(bytes);
  const filters = [1, 2].map((shard) => pool.open(ShardId(shard)));
  filters.forEach((filter) => keys.forEach((key) => filter.add(key)));
  assert.ok(pool.bytes > 32 * 1024 && pool.bytes <= 64 * 1024, `${pool.bytes} bytes`);
  assert.ok(filters.every((filter) => keys.every((key) => filter.mayHave(key))));
  hosted.delete(1);
  assert.equal(pool.bytes, filters[1]?.bytes);
});

test("a filter with enough memory recognises 97 % of new keys", () => {
  const filter = new FilterPool(2 ** 24, () => true).open(ShardId(1));
  names("old", 150_000).forEach((key) => filter.add(bytes(key)));
  const mistaken = names("new", 10_000).filter((key) => filter.mayHave(bytes(key)));
  assert.ok(mistaken.length < 300, `${mistaken.length} mistakes`);
});
