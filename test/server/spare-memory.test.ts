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
  isReturning = false;
  /** Number of times V8 was told to return memory. */
  returns = 0;
  #busyMs = 0;
  #idleMs = 0;
  readonly #spare = new SpareMemory({
    clock: () => this.nowMs,
    busyMs: () => this.#busyMs,
    idleMs: () => this.#idleMs,
    residentBytes: () => this.residentMiB * MiB,
    heldBytes: () => this.heldMiB * MiB,
    returnMemory: (isWanted) => {
      this.isReturning = isWanted;
      this.returns += isWanted ? 1 : 0;
    },
  });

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
  node.residentMiB = 400;
  node.run(60);
  assert.equal(node.returns, 0);

  node.busyShare = 0.2;
  node.idleShare = 0.1;
  node.run(60);
  assert.equal(node.returns, 0);

  node.idleShare = 0.6;
  node.run(4);
  assert.ok(!node.isReturning);
  node.run(1);
  assert.ok(node.isReturning);
  node.run(1);
  assert.ok(!node.isReturning);
  node.residentMiB = 220;
  node.run(60);
  assert.equal(node.returns, 1);
});

test("a node that stays large tries a second time, and again after a quarter of an hour", () => {
  const node = new FakeProcess();
  node.residentMiB = 400;
  node.run(20);
  assert.equal(node.returns, 2);
  node.run(10 * 60);
  assert.equal(node.returns, 2);
  node.run(6 * 60);
  assert.equal(node.returns, 4);
});

test("a node tries again as soon as clients release the memory that they held", () => {
  const node = new FakeProcess();
  node.residentMiB = 400;
  node.heldMiB = 90;
  node.run(60);
  assert.equal(node.returns, 2);
  node.heldMiB = 0;
  node.run(2);
  assert.equal(node.returns, 3);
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
