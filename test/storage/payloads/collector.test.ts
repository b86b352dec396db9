import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { MemoryDatabase } from "../memory-database.ts";
import { payloadLimits } from "../../../storage/payloads/payload-limits.ts";
import { PayloadStore } from "../../../storage/payloads/payload-store.ts";
import { PayloadDisk } from "../../support/payload-disk.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { readRow, smallLimits, writeRow, writeTurn } from "./rig.ts";

const valueBytes = 250;
const fileRows = 40;
const rows = 10 * fileRows;
const liveBytes = rows * valueBytes;
/** Small files, with the times of a real node. */
const limits = {
  ...payloadLimits,
  payloadBytesMin: smallLimits.payloadBytesMin,
  turnBytesMin: 0,
  fileBytesMax: fileRows * valueBytes,
};
/** The rows of the first nine files, which `hotLoad` leaves alone. */
const oldRows = 9 * fileRows;

/** A store with ten full files, and a clock that only `run` advances. */
class Node {
  readonly disk = new PayloadDisk();
  readonly random = new Prng(seed);
  readonly files = this.disk.open(async (change) => change());
  readonly store = new PayloadStore({
    log: new MemoryDatabase(),
    state: new MemoryDatabase(),
    files: this.files,
    limits,
  });
  isDiskLow = false;
  bytesMax = 0;
  #turns = 0;
  #nowMs = 0;

  static async filled(): Promise<Node> {
    const node = new Node();
    for (let name = 0; name < rows; name += 1) {
      await node.put(name);
    }
    return node;
  }

  /** Number of values that the collector has moved. */
  get moves(): number {
    return this.disk.appendedBytes / valueBytes - this.#turns;
  }

  async put(name: number): Promise<void> {
    const value = Buffer.alloc(valueBytes, name);
    this.#turns += 1;
    await writeTurn(this.store, this.#turns, value);
    await writeRow(this.store, name, value);
  }

  /** Replaces or deletes a quarter of the values in each old file. */
  async thinOut(how: "replace" | "delete"): Promise<void> {
    for (let name = 0; name < oldRows; name += 4) {
      await (how === "replace" ? this.put(name) : writeRow(this.store, name, null));
    }
  }

  /** Lets time pass, and calls `load` before each round of the collector. */
  async run(seconds: number, load?: () => Promise<void>): Promise<void> {
    for (const endMs = this.#nowMs + seconds * 1000; this.#nowMs < endMs;) {
      await load?.();
      this.bytesMax = Math.max(this.bytesMax, this.disk.bytes);
      this.#nowMs += limits.roundMs;
      this.store.tick(this.#nowMs, this.isDiskLow);
      await setImmediate();
    }
  }

  /** Fills half a file with overwrites of the newest rows, so that their files become empty. */
  readonly hotLoad = async (): Promise<void> => {
    for (let count = 0; count < fileRows / 2; count += 1) {
      await this.put(oldRows + (this.#turns % fileRows));
    }
  };

  /** Number of the old files that are still on disk. */
  get oldFiles(): number {
    return [...this.disk.files.keys()].filter((file) => file <= oldRows / fileRows).length;
  }
}

test("replaced values wait while clients write, and are collected when they stop", async () => {
  const node = await Node.filled();
  await node.thinOut("replace");
  await node.run(200, node.hotLoad);
  assert.equal(node.moves, 0);
  await node.run(30);
  assert.equal(node.oldFiles, 0);
  assert.ok(node.disk.bytes <= liveBytes + limits.fileBytesMax, `${node.disk.bytes} bytes`);
  assert.deepEqual(readRow(node.store, 1), Buffer.alloc(valueBytes, 1));
});

test("a round ends early when clients return", async (context) => {
  const node = await Node.filled();
  await node.thinOut("replace");
  const freeBytes = node.disk.freeBytes;
  let isBack = false;
  // The collector asks for the free space before each file that it moves.
  context.mock.method(node.files, "freeBytes", async () => {
    if (node.moves > 0 && !isBack) {
      isBack = true;
      await node.hotLoad();
    }
    return freeBytes;
  });
  await node.run(30);
  assert.equal(node.oldFiles, 7);
});

test("a trickle of writes does not hold the collector back", async () => {
  const node = await Node.filled();
  await node.thinOut("replace");
  for (let count = 0; count < 4; count += 1) {
    await node.put(oldRows);
    await node.run(16);
  }
  assert.equal(node.oldFiles, 0);
});

test("deleted values wait under full load, but for less than three minutes", async () => {
  const node = await Node.filled();
  await node.thinOut("delete");
  await node.run(60, node.hotLoad);
  assert.equal(node.oldFiles, 9);
  await node.run(90, node.hotLoad);
  assert.equal(node.oldFiles, 0);
});

test("deleted values return their space although their file keeps changing", async () => {
  const node = await Node.filled();
  await node.thinOut("delete");
  for (let name = 1; name < fileRows; name += 4) {
    await writeRow(node.store, name, null);
    await node.run(16);
  }
  assert.equal(node.oldFiles, 0);
});

test("the collector does not yield on a disk with little free space", async () => {
  for (const isDiskLow of [false, true]) {
    const node = await Node.filled();
    await node.thinOut("replace");
    node.isDiskLow = isDiskLow;
    node.disk.freeBytes = isDiskLow ? Infinity : 2 * limits.fileBytesMax;
    await node.run(30, node.hotLoad);
    assert.ok(node.oldFiles < 9, `${node.oldFiles} files`);
  }
});

test(`overwrites without a pause take at most twice the space (seed ${seed})`, async () => {
  for (const writesPerRound of [4, 20]) {
    const node = await Node.filled();
    const writes = 5 * rows;
    await node.run((2 * writes) / writesPerRound, async () => {
      for (let count = 0; count < writesPerRound; count += 1) {
        await node.put(node.random.range(0, rows - 1));
      }
    });
    assert.ok(node.bytesMax <= 2 * liveBytes + limits.fileBytesMax, `${node.bytesMax} bytes`);
    assert.ok(node.moves < 0.6 * writes, `${node.moves} moves`);
  }
});
