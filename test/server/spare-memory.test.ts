import assert from "node:assert/strict";
import { test } from "node:test";
import { SpareMemory } from "../../server/runtime/spare-memory.ts";

const MiB = 1024 * 1024;

/** A process whose memory and load the test sets. Time passes only in `run`. */
class FakeProcess {
  nowMs = 0;
  busyShare = 0.1;
  idleShare = 0.6;
  residentMiB = 150;
  heldMiB = 0;
  heapMiB = 30;
  isShrinking = false;
  /** Number of collections that the node has started. */
  returns = 0;
  /** Number of these collections that have shrunk the heap. */
  shrinks = 0;
  #busyMs = 0;
  #idleMs = 0;
  readonly #spare = new SpareMemory({
    clock: () => this.nowMs,
    busyMs: () => this.#busyMs,
    idleMs: () => this.#idleMs,
    residentBytes: () => this.residentMiB * MiB,
    heldBytes: () => this.heldMiB * MiB,
    heapBytes: () => this.heapMiB * MiB,
    collectGarbage: () => {
      this.returns += 1;
      this.shrinks += this.isShrinking ? 1 : 0;
    },
    shrinkHeap: (isWanted) => (this.isShrinking = isWanted),
  });

  /** Lets clients make the node hold much memory for a moment. */
  largeBurst(): void {
    this.residentMiB = 400;
    this.heldMiB = 90;
    this.run(0.1);
    this.heldMiB = 0;
  }

  run(seconds: number): void {
    for (const endMs = this.nowMs + seconds * 1000; this.nowMs < endMs;) {
      this.nowMs += 50;
      this.#busyMs += this.busyShare * 50;
      this.#idleMs += this.idleShare * 50;
      this.#spare.tick();
    }
  }
}

test("a node returns memory once after a burst, when it has little to do", () => {
  const node = new FakeProcess();
  node.run(60);
  assert.equal(node.returns, 0);

  node.busyShare = 0.9;
  node.run(10);
  node.largeBurst();
  node.run(60);
  assert.equal(node.returns, 0);

  node.busyShare = 0.2;
  node.idleShare = 0.1;
  node.run(60);
  assert.equal(node.returns, 0);

  node.idleShare = 0.6;
  node.run(4);
  assert.ok(!node.isShrinking);
  node.run(1);
  assert.ok(node.isShrinking);
  node.run(1);
  assert.ok(!node.isShrinking);
  node.residentMiB = 220;
  node.run(60);
  assert.equal(node.returns, 1);
});

test("a node that stays large tries a second time, and again after a quarter of an hour", () => {
  const node = new FakeProcess();
  node.largeBurst();
  node.run(20);
  assert.equal(node.returns, 2);
  node.run(10 * 60);
  assert.equal(node.returns, 2);
  node.run(6 * 60);
  assert.deepEqual([node.returns, node.shrinks], [4, 4]);
});

test("a node tries again as soon as clients release the memory that they held", () => {
  const node = new FakeProcess();
  node.residentMiB = 400;
  node.heldMiB = 90;
  node.run(60);
  assert.equal(node.returns, 2);
  node.heldMiB = 0;
  node.run(2);
  assert.deepEqual([node.returns, node.shrinks], [3, 3]);
  node.residentMiB = 170;
  node.run(60);
  assert.equal(node.returns, 3);
});

test("ordinary garbage after a return starts no further return, but the next burst does", () => {
  const node = new FakeProcess();
  node.residentMiB = 400;
  node.run(10);
  node.residentMiB = 170;
  node.run(20);
  node.residentMiB = 240;
  node.run(60);
  assert.equal(node.returns, 1);
  node.residentMiB = 300;
  node.run(2);
  assert.equal(node.returns, 2);
});

test("a node returns memory although its machine is busy for one second in five", () => {
  const node = new FakeProcess();
  node.residentMiB = 400;
  for (let second = 1; second <= 10; second += 1) {
    node.idleShare = second % 5 === 0 ? 0.1 : 0.6;
    node.run(1);
  }
  assert.equal(node.returns, 1);
});

test("after bursts of small requests, an unused node shrinks its heap only after 15 minutes", () => {
  const node = new FakeProcess();
  node.run(16 * 60);
  for (let burst = 1; burst <= 3; burst += 1) {
    Object.assign(node, { busyShare: 0.9, residentMiB: 340, heldMiB: 8, heapMiB: 70 });
    node.run(10);
    Object.assign(node, { busyShare: 0.01, heldMiB: 0 });
    node.run(6);
    node.residentMiB = 250;
    node.run(60);
    assert.deepEqual([node.returns, node.shrinks], [burst, 0]);
  }
  node.run(15 * 60);
  assert.equal(node.shrinks, 2);
});

test("a node shrinks a heap that has grown much, but not again after the next small burst", () => {
  const node = new FakeProcess();
  Object.assign(node, { busyShare: 0.01, residentMiB: 400, heapMiB: 200 });
  node.run(8);
  assert.equal(node.shrinks, 1);
  Object.assign(node, { residentMiB: 200, heapMiB: 100 });
  node.run(60);
  Object.assign(node, { residentMiB: 300, heapMiB: 140 });
  node.run(60);
  assert.deepEqual([node.returns, node.shrinks], [2, 1]);
});

test("a node with a light load shrinks its heap in a second return, unless a burst comes between", () => {
  const node = new FakeProcess();
  node.residentMiB = 300;
  node.run(8);
  assert.deepEqual([node.returns, node.shrinks], [1, 0]);
  node.busyShare = 0.9;
  node.run(8);
  node.busyShare = 0.1;
  node.run(60);
  assert.deepEqual([node.returns, node.shrinks], [1, 0]);
  node.residentMiB = 400;
  node.run(10);
  assert.deepEqual([node.returns, node.shrinks], [3, 1]);
});

test("the first moment of a burst does not count as a light load", () => {
  const node = new FakeProcess();
  Object.assign(node, { busyShare: 0.01, residentMiB: 300 });
  node.run(20);
  node.busyShare = 0.3;
  node.run(1);
  assert.deepEqual([node.returns, node.shrinks], [1, 0]);
});
