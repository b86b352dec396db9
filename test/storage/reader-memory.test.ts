import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { test } from "node:test";
import * as fc from "fast-check";
import { NodeId } from "../../cluster/types.ts";
import { planMemory } from "../../server/base/config/memory-plan.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { TableIndex } from "../../storage/leveldb/table-index.ts";
import { fuzzParameters } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("the compact index finds the first block whose bound is not below a key", async () => {
  const key = fc.stringMatching(/^[ab]{0,5}$/);
  await fc.assert(
    fc.property(fc.uniqueArray(key, { minLength: 1, maxLength: 5 }), key, (unsorted, sought) => {
      const bounds = unsorted.toSorted();
      const entries = bounds.map((bound, at) =>
        Buffer.of(0, bound.length + 8, 2, ...Buffer.from(bound), ...Buffer.alloc(8), at, 100),
      );
      const restarts = Buffer.alloc(4 * bounds.length + 4);
      restarts.writeUInt32LE(bounds.length, 4 * bounds.length);
      const index = new TableIndex(Buffer.concat([...entries, restarts]), assert.fail);
      assert.equal(index.find(Buffer.from(sought)), bounds.filter((it) => it < sought).length);
      bounds.forEach((bound, at) => {
        assert.equal(String(index.boundOf(at)), bound);
        assert.deepEqual(index.handleOf(at), { offset: at, size: 100 });
      });
    }),
    fuzzParameters(2000),
  );
});

test("the reader stays within its memory, which suffices for the size in the manual", async (context) => {
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null };
  const keyOf = (row: number) =>
    Buffer.from(` \0\0\0\x01\0\0\0\x01\x01users/${100_000_000 + row}/${10_000_000 + row}`);
  const rows = 50_000;
  const copyBytesWith = async (indexBytesMax: number) => {
    const directory = await DataDirectory.open({ ...options, indexBytesMax });
    for (let row = 0; row < rows; row += 1000) {
      assert.ok(directory.levels.state.getSync(keyOf(row)) !== undefined);
    }
    const { copyBytes } = directory.reader;
    await directory.close();
    return copyBytes;
  };
  const directory = await DataDirectory.open(options);
  const { state } = directory.levels;
  const batch = state.batch();
  for (let row = 0; row < rows; row++) {
    batch.put(keyOf(row), randomBytes(128));
  }
  await batch.write(false);
  await state.tables.flush();
  await state.tables.rewrite({ gte: keyOf(0), lt: keyOf(rows) }, [keyOf(1)]);
  const bytes = await state.sizeOf({ gte: keyOf(0), lt: keyOf(rows) });
  await directory.close();

  // The store and the budget are a scale model of 7.5 GB and 1 GiB.
  const { indexBytesMax } = planMemory((2 ** 30 * bytes) / 7.5e9);
  const needed = await copyBytesWith(Infinity);
  assert.ok(needed <= indexBytesMax, `${needed} of ${indexBytesMax}`);
  assert.ok((await copyBytesWith(needed / 2)) <= needed / 2);
});
