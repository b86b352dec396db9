import assert from "node:assert/strict";
import { test } from "node:test";
import { VerifiedTables, waitingMax } from "../../storage/leveldb/verified-tables.ts";

const key = Buffer.from("m");

function tableOf(number: number, level: number) {
  const [smallest, largest] = [Buffer.from("a"), Buffer.from("z")];
  return { number, level, smallest, largest, last: Buffer.alloc(9) };
}

/** Returns tables whose inputs each need three steps, and the numbers of the released ones. */
function slowTables() {
  const released: number[] = [];
  const tables = new VerifiedTables({
    verify: (inputs) => inputs.flatMap(() => [1, 2, 3]).values(),
    release: async (inputs) => released.push(...inputs.map(({ number }) => number)),
  });
  const add = (added, inputs, firstLog = 1) =>
    tables.add({ added, inputs, firstLog, isMove: false });
  const holding = () => tables.levels.holding(key).map(({ number }) => number);
  return { tables, add, holding, released };
}

test("without a pass of the event loop, the queue keeps its limit, and a read its cost", async () => {
  const { tables, add, holding, released } = slowTables();
  add([tableOf(0, 1)], []);
  for (let number = 1; number <= 100; number++) {
    add([tableOf(number, 1)], [tableOf(number - 1, 1)]);
    assert.equal(tables.waiting, Math.min(number, waitingMax));
    assert.deepEqual(holding(), [Math.max(0, number - waitingMax)]);
  }
  assert.equal(released.length, 100 - waitingMax);
  await tables.idle();
  assert.deepEqual([holding(), released.length], [[100], 100]);
});

test("a flush is read at once, although a compaction before it waits", async () => {
  const { tables, add, holding } = slowTables();
  add([tableOf(1, 1)], []);
  add([tableOf(2, 2)], [tableOf(1, 1)]);
  add([tableOf(3, 1)], [], 7);
  assert.deepEqual([holding(), tables.firstLog], [[3, 1], 7]);
  await tables.idle();
  assert.deepEqual(holding(), [3, 2]);
  assert.equal(tables.levels.get(3).level, 1);
});

test("a caller waits only for the compactions before its call", async () => {
  const { tables, add, released } = slowTables();
  add([tableOf(0, 1)], []);
  add([tableOf(1, 1)], [tableOf(0, 1)]);
  let isIdle = false;
  void tables.idle().then(() => (isIdle = true));
  for (let number = 2; number < 20; number++) {
    add([tableOf(number, 1)], [tableOf(number - 1, 1)]);
    await new Promise(setImmediate);
  }
  assert.ok(isIdle && tables.waiting > 0 && released.includes(0));
  await tables.idle();
});
