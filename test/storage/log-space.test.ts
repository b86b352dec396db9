import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { usedLength } from "../support/bit-flip.ts";
import { temporaryDirectory } from "../support/temporary.ts";

async function put(database: LevelDatabase, at: number, value: Buffer): Promise<void> {
  const batch = database.batch();
  batch.put(Buffer.from(`key-${at}`), value);
  await batch.write(false);
}

/** Returns the number of zeros at the end of the only log. */
function zerosAtEnd(path: string): number {
  const [log = ""] = readdirSync(path).filter((name) => name.endsWith(".log"));
  const bytes = readFileSync(join(path, log));
  return bytes.length - usedLength(bytes);
}

test("small writes keep a limited number of zeros ahead of them", async (t) => {
  const path = await temporaryDirectory(t);
  const database = await LevelDatabase.open(path, { createIfMissing: true });
  for (let at = 0; at < 1000; at += 1) {
    await put(database, at, Buffer.alloc(3000, 7));
    if (at >= 500 && at % 20 === 0) {
      const zeros = zerosAtEnd(path);
      assert.ok(zeros > 3000 && zeros < 512 * 1024, `${zeros} zeros after write ${at}`);
    }
  }
  await database.close();
});

test("no zeros are added while most bytes come in large writes", async (t) => {
  const path = await temporaryDirectory(t);
  const database = await LevelDatabase.open(path, { createIfMissing: true });
  for (let at = 0; at < 50; at += 1) {
    await put(database, at, Buffer.alloc(at % 2 === 0 ? 200_000 : 100, 7));
    assert.equal(zerosAtEnd(path), 0);
  }
  await database.close();
});

test("recovery reads all writes, whether they fit into the zeros or not", async (t) => {
  const path = await temporaryDirectory(t);
  const options = { createIfMissing: true, writeBufferBytes: 4 * 1024 * 1024 };
  const valueOf = (at: number) => Buffer.alloc(at % 100 === 70 ? 400_000 : 3000, 1 + (at % 255));
  const database = await LevelDatabase.open(path, options);
  for (let at = 0; at < 1000; at += 2) {
    await Promise.all([at, at + 1].map((each) => put(database, each, valueOf(each))));
  }
  await database.close();
  const reopened = await LevelDatabase.open(path, options);
  for (let at = 0; at < 1000; at += 1) {
    assert.deepEqual(reopened.getSync(Buffer.from(`key-${at}`)), valueOf(at), `key ${at}`);
  }
  await reopened.close();
});
