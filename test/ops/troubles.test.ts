import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DegradationDetector } from "../../server/telemetry/degradation.ts";

const peer = NodeId("n2");

/** A node with one peer, and a clock that the test moves. */
class Scene {
  readonly link = { breaks: 0, sentBytes: 0, queuedBytes: 0, receivedBytes: 0 };
  nowMs = 0;
  writeAgeMs = 0;
  peerStalls: number | null = 0;
  readonly troubles = new DegradationDetector({
    tickMs: 50,
    clock: () => this.nowMs,
    links: () => new Map([[peer, this.link]]),
    stalledSecondsOf: () => Promise.resolve(this.peerStalls),
    writeAgeMs: () => this.writeAgeMs,
  });

  /** Lets seconds with quick frames pass, and calls `each` after each of them. */
  async pass(seconds: number, each: (second: number) => unknown = () => {}): Promise<void> {
    for (let second = 0; second < seconds; second += 1) {
      for (let ticks = 0; ticks < 20; ticks += 1) {
        this.nowMs += 50;
        this.troubles.tick();
        this.troubles.heard(peer, 80);
      }
      await each(second);
    }
  }

  late(ms: number): void {
    this.troubles.heard(peer, 80 + ms);
  }
}

const links: Record<string, [boolean, (scene: Scene, second: number) => unknown]> = {
  "a late frame in every other second": [true, (it, second) => second % 2 === 0 && it.late(200)],
  "an outage every ten seconds": [true, (it, second) => second % 10 === 0 && it.late(5000)],
  "a break every ten seconds": [true, (it, second) => second % 10 === 0 && it.link.breaks++],
  "one long outage": [false, (it, second) => second === 30 && (it.late(30_000), it.link.breaks++)],
  "a peer that stalls": [false, (it, second) => ((it.peerStalls = second + 1), it.late(200))],
  "a peer of an earlier release": [false, (it) => ((it.peerStalls = null), it.late(200))],
  "stalls of this node": [false, (it) => ((it.nowMs += 400), it.late(400))],
  "much traffic": [false, (it) => ((it.link.sentBytes += 5e6), it.late(2000))],
};

for (const [name, [isUnstable, each]] of Object.entries(links)) {
  test(`a link with ${name} is ${isUnstable ? "unstable until that ends" : "stable"}`, async () => {
    const scene = new Scene();
    await scene.pass(40, (second) => each(scene, second));
    assert.equal(scene.troubles.isUnstable(peer), isUnstable);
    await scene.pass(22);
    assert.equal(scene.troubles.isUnstable(peer), false);
  });
}

test("a disk is slow while its syncs keep being slow, or one hangs", async () => {
  const scene = new Scene();
  await scene.pass(4, () => scene.troubles.synced(1000));
  assert.equal(scene.troubles.slowSyncMs, 0);
  await scene.pass(10, () => scene.troubles.synced(1000));
  assert.equal(scene.troubles.slowSyncMs, 1000);
  await scene.pass(21, () => scene.troubles.synced(5));
  assert.equal(scene.troubles.slowSyncMs, 0);
  scene.writeAgeMs = 15_000;
  assert.equal(scene.troubles.slowSyncMs, 15_000);
});

test("slow syncs among fast ones, or in a stalled process, do not make a disk slow", async () => {
  const scene = new Scene();
  await scene.pass(30, () => [900, 5, 5, 5].forEach((ms) => scene.troubles.synced(ms)));
  assert.equal(scene.troubles.slowSyncMs, 0);
  await scene.pass(30, () => ((scene.nowMs += 1000), scene.troubles.synced(1000)));
  assert.equal(scene.troubles.slowSyncMs, 0);
  assert.ok(scene.troubles.stalledSeconds >= 29);
});
