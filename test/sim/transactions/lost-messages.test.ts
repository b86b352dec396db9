import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import { bytes } from "../node/simulated-door.ts";
import { append, transaction } from "./requests.ts";
import { codeOf, done, Scene } from "./scene.ts";

/* Mistakes that other stores have made. The first key is that of the home shard. */

async function begin() {
  const scene = await Scene.start();
  const [a, b] = [scene.keyIn(2), scene.keyIn(1)];
  return { scene, a, b, both: transaction([append(a, "1"), append(b, "2")]) };
}

for (const ending of ["an abort", "a commit", "a commit that the home has forgotten"]) {
  test(`a prepare that comes again after ${ending} leaves no lock and changes nothing`, async () => {
    const { scene, a, b } = await begin();
    const isAborted = ending === "an abort";
    const keepsDecision = ending === "a commit";
    scene.delayMs = ({ command }) => (keepsDecision && command.type === "txn_forget" ? 20_000 : 0);
    // A false condition would be found before any prepare.
    const first = append(a, "1", isAborted ? { group: bytes(a) } : null);
    const answer = await scene.end(scene.send("n1", transaction([first, append(b, "2")])));
    assert.equal(codeOf(answer), isAborted ? "no_ttl_group" : "ok");
    await scene.cluster.pass(500);
    assert.equal(
      scene.ledgers.some(({ decisions }) => decisions.size > 0),
      keepsDecision,
    );

    assert.ok(scene.steps.repeat(await scene.reach("txn_prepare")));
    await scene.cluster.until(() => scene.ledgers.some(({ parts }) => parts.size > 0), 1000);
    assert.deepEqual(await scene.settled(a, b), isAborted ? [[], []] : [["1"], ["2"]]);
  });
}

test("a read of the other shard right after the answer sees the new value", async () => {
  const { scene, b, both } = await begin();
  scene.delayMs = ({ command }) => (command.type === "txn_finish" ? 300 : 0);
  const { result } = done(await scene.end(scene.send("n1", both)));
  const session = { type: "session", revisions: new Map([[ShardId(1), result.revision]]) } as const;
  const reads = ["n1", "n2", "n3"].flatMap((via) =>
    [{ type: "linearizable" } as const, { type: "lease" } as const, session].map((level) =>
      scene.read(via, b, level),
    ),
  );
  assert.deepEqual(await scene.end(scene.read("n1", b, { type: "stale" })), [], "not applied yet");
  assert.deepEqual(await scene.end(Promise.all(reads)), Array(9).fill(["2"]));
});

for (const isPaused of [false, true]) {
  const coordinator = isPaused ? "a paused coordinator" : "a coordinator that is cut off";
  test(`${coordinator} never reports an abort for a commit that the home has forgotten`, async () => {
    const { scene, a, b, both } = await begin();
    const { cluster } = scene;
    const via = scene.followerOf(2);
    const first = scene.send(via, both, "once");
    await scene.reach("txn_decide");
    cluster.machines.forEach(({ id }) => id !== via && cluster.network.cut(id, via));
    if (isPaused) {
      cluster.machine(via).pause();
    }
    await scene.reach("txn_forget");
    cluster.network.heal();
    cluster.machine(via).resume();
    assert.match(codeOf(await scene.end(first)), /^(ok|outcome_unknown)$/);
    await cluster.pass(2000);

    const retry = done(await scene.end(scene.send(via, both, "once")));
    assert.deepEqual([retry.replayed, retry.result.results.length], [true, 2]);
    assert.deepEqual(await scene.settled(a, b), [["1"], ["2"]]);
  });
}

test("a coordinator that hears nothing of its decision aborts no part", async () => {
  const { scene, a, b, both } = await begin();
  const { cluster } = scene;
  const via = scene.followerOf(2);
  scene.delayMs = ({ command }) => (command.type === "txn_finish" && command.commit ? 15_000 : 0);
  scene.after = ({ command }) => {
    if (command.type === "txn_decide") {
      cluster.machines.forEach(({ id }) => id !== via && cluster.network.cut(id, via));
      scene.after = () => {};
    }
  };
  assert.equal(codeOf(await scene.end(scene.send(via, both))), "outcome_unknown");
  await cluster.pass(100);
  scene.delayMs = () => 0;
  cluster.network.heal();
  assert.deepEqual(await scene.settled(a, b), [["1"], ["2"]]);
});
