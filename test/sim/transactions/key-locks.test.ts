import assert from "node:assert/strict";
import { test } from "node:test";
import { type NodeId, ShardId } from "../../../cluster/types.ts";
import { hashOf } from "../../../server/base/access/access-control.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { anyone } from "../../../server/base/api/principal.ts";
import { keyLocked } from "../../../server/routing/failures.ts";
import { type AccessChange, adminRole } from "../../../storage/access/access.ts";
import { plantException } from "../node/planted-exception.ts";
import { bytes } from "../node/simulated-door.ts";
import { acquire, append, get, transaction } from "./requests.ts";
import { codeOf, done, Scene } from "./scene.ts";

/** Finds a home shard, and two of its voters without which another shard keeps its majority. */
function divide(scene: Scene) {
  const { voters } = scene.cluster.node("n1").router.table;
  const choices = [...voters].flatMap(([home, own]) =>
    own.flatMap((spared) => {
      const lost = own.filter((id) => id !== spared);
      const survives = (ids: readonly NodeId[]) => !lost.every((id) => ids.includes(id));
      const other = [...voters].find(
        ([shard, ids]) =>
          shard > 0 && survives(ids) && !lost.some((id) => id === scene.steps.leaderOf(shard)?.id),
      );
      return home > 0 && other ? { home, other: other[0], lost: lost.sort(), via: spared } : [];
    }),
  );
  return choices[0] ?? assert.fail();
}

test("without a majority of the home, requests for locked keys fail soon and name the cause", async () => {
  const scene = await Scene.start(5, 6);
  const { cluster } = scene;
  // A node that is still starting gets more time before it counts as missing.
  await cluster.pass(1000);
  const { home, other, lost, via } = divide(scene);
  const [a, b, free] = [scene.keyIn(home), scene.keyIn(other), scene.keyIn(other, "free")];
  scene.delayMs = ({ command }) => (command.type === "txn_decide" ? 1000 : 0);
  void scene.send(lost[0] ?? "", transaction([append(a, "1"), append(b, "2")]));
  await scene.reach("txn_prepare");
  lost.forEach((id) => cluster.machine(id).end("killed"));

  // The first requests begin to wait before any node knows of the loss.
  for (const withinMs of [2000, 200]) {
    const startedMs = cluster.time.now;
    const requests = [
      scene.read(via, b),
      scene.send(via, append(b, "3")),
      scene.send(via, transaction([get(b), get(free)])),
      scene.send(via, transaction([append(free, "4"), append(b, "5")])),
    ];
    for (const error of await scene.end(Promise.all(requests))) {
      assert.ok(error instanceof ServiceError && error.code === "key_locked", codeOf(error));
      assert.deepEqual(error.options.extra, { home_shard: home, missing_voters: lost });
    }
    assert.ok(cluster.time.now - startedMs < withinMs, `${cluster.time.now - startedMs} ms`);
  }
  done(await scene.end(scene.send(via, append(free, "6"))));

  await Promise.all(lost.map((id) => cluster.machine(id).start()));
  await cluster.until(() => cluster.nodes.every(({ router }) => router.hasTable), 10_000);
  assert.deepEqual(await scene.settled(a, b, free), [[], [], ["6"]]);
});

test("a partial list leaves out only the keys of undecided transactions", async () => {
  const scene = await Scene.start(5, 6);
  const { cluster } = scene;
  await cluster.pass(1000);
  const { home, other, lost, via } = divide(scene);
  const keyOf = (letter: string) => scene.keyIn(other, letter);
  await scene.end(
    Promise.all([..."abcefghijkl"].map((it) => scene.send(via, append(keyOf(it), "1")))),
  );
  scene.delayMs = ({ command }) => (command.type === "txn_decide" ? 1000 : 0);
  // The transaction would create two of its keys.
  const locked = [scene.keyIn(home), ...[..."adjz"].map(keyOf)];
  void scene.send(lost[0] ?? "", transaction(locked.map((key) => append(key, "2"))));
  await scene.reach("txn_prepare");
  lost.forEach((id) => cluster.machine(id).end("killed"));
  await cluster.pass(5000);
  for (const { id } of cluster.machines.filter((it) => !lost.includes(it.id))) {
    for (const limit of [1, 100]) {
      const list = done(await scene.end(scene.listPartially(id, limit)));
      assert.deepEqual([list.keys, list.lost], [[..."bcefghikl"].map(keyOf), []]);
      assert.equal(list.missing.filter((shard) => shard === other).length, 1);
    }
  }
  const reversed = done(await scene.end(scene.listPartially(via, 100, true)));
  assert.ok(reversed.missing.includes(other));
});

test("a halted home is named for its locked keys, and a partial list skips only these", async (context) => {
  const scene = await Scene.start();
  const { cluster } = scene;
  const home = 1;
  const other = 2;
  const keyOf = (letter: string) => scene.keyIn(other, letter);
  await scene.end(Promise.all([..."abc"].map((it) => scene.send("n1", append(keyOf(it), "1")))));
  plantException(context, cluster).hits = (_, shard) => shard === home;
  const locking = transaction([append(scene.keyIn(home), "2"), append(keyOf("b"), "2")]);
  assert.equal(codeOf(await scene.end(scene.send("n1", locking))), "outcome_unknown");
  await cluster.pass(1000);

  const requests = [
    scene.read("n1", keyOf("b")),
    scene.send("n1", append(keyOf("b"), "3")),
    scene.send("n1", transaction([append(scene.keyIn(3), "4"), append(keyOf("b"), "4")])),
  ];
  for (const error of await scene.end(Promise.all(requests))) {
    assert.ok(error instanceof ServiceError && error.code === "key_locked", codeOf(error));
    assert.deepEqual(error.options.extra, { home_shard: home, is_halted: true });
  }
  const list = done(await scene.end(scene.listPartially("n1", 100)));
  assert.deepEqual([list.keys, list.missing.toSorted()], [[..."ac"].map(keyOf), [home, other]]);
});

for (const step of ["txn_prepare", "txn_finish"]) {
  test(`a token that is revoked during ${step} tears nothing`, async () => {
    const scene = await Scene.start();
    const { access } = scene.cluster.node("n1");
    const change = async (what: AccessChange) => {
      const outcome = await scene.end(access.change(access.principalOf("root") ?? anyone, what));
      assert.equal(outcome.type, "changed");
    };
    for (const user of ["root", "guest"]) {
      await change({ type: "put_user", name: user, roles: [adminRole] });
      const hash = Buffer.from(hashOf(user), "base64");
      await change({ type: "create_token", user, hash, expiresAtMs: null });
    }
    const [a, b] = [scene.keyIn(2), scene.keyIn(1)];
    const isEarly = step === "txn_prepare";
    scene.principal = access.principalOf("guest") ?? assert.fail();
    scene.delayMs = ({ command }) => (command.type === step ? 500 : 0);
    const answer = scene.send("n1", transaction([append(a, "1"), append(b, "2")]));
    await scene.cluster.pass(100);
    await change({ type: "delete_user", name: "guest" });

    assert.equal(codeOf(await scene.end(answer)), isEarly ? "forbidden" : "ok");
    await scene.cluster.pass(800);
    assert.ok(
      scene.ledgers.every(({ parts }) => parts.size === 0),
      "the coordinator has unlocked",
    );
    scene.principal = access.principalOf("root") ?? assert.fail();
    assert.deepEqual(await scene.settled(a, b), isEarly ? [[], []] : [["1"], ["2"]]);
  });
}

for (const end of ["expires", "is released"]) {
  test(`overlapping fenced transactions cannot keep a lock alive that ${end}`, async () => {
    const scene = await Scene.start();
    const { cluster } = scene;
    const lock = scene.keyIn(1, "lock");
    const ttlMs = end === "expires" ? 1000 : 60_000;
    const held = done(await scene.end(scene.send("n1", acquire(lock, "a", ttlMs)))).result;
    const fence = {
      lock: bytes(lock),
      token: held.type === "lock_held" ? held.token : assert.fail(),
    };
    scene.delayMs = ({ command }) => (command.type === "txn_finish" ? 200 : 0);
    const answers: Promise<string>[] = [];
    for (let round = 0; round < 60; round++) {
      const write = append(scene.keyIn(2), String(round));
      answers.push(scene.send("n2", transaction([write], { fence })).then(codeOf));
      if (round === 20 && end !== "expires") {
        void scene.send("n3", { type: "lock_release", ...fence, owner: "a" });
      }
      await cluster.pass(50);
    }
    const codes = await scene.end(Promise.all(answers));
    assert.deepEqual(codes.slice(0, 15), Array(15).fill("ok"));
    assert.deepEqual(codes.slice(30), Array(30).fill("lock_lost"));
  });
}

test("a write that waits for a key while many others pass it gets a definite answer", async () => {
  const scene = await Scene.start();
  const [a, b, large] = [scene.keyIn(2), scene.keyIn(1), scene.keyIn(1, "large")];
  const via = scene.followerOf(1);
  done(await scene.end(scene.send(via, append(large, "x".repeat(30_000)))));
  scene.delayMs = ({ command }) => (command.type === "txn_finish" ? 900 : 0);
  done(await scene.end(scene.send(via, transaction([append(a, "1"), append(b, "2")]))));
  const waiting = scene.send(via, append(b, "3"));
  // The shard has room for a megabyte of answers to one node.
  for (let count = 0; count < 40; count++) {
    done(await scene.end(scene.send(via, transaction([get(large)]), `key${count}`)));
  }
  assert.ok(scene.ledgers.some(({ parts }) => parts.size > 0));
  assert.equal(codeOf(await scene.end(waiting)), "ok");
  assert.deepEqual(await scene.settled(b), [["2", "3"]]);
});

test("a coordinator gives up soon if its steps are refused without a wait", async () => {
  const scene = await Scene.start(1, 2);
  const { router } = scene.cluster.node("n1");
  let prepares = 0;
  // A leader answers so when too many commands wait. No time passes between such attempts.
  router.executeShard = () => {
    assert.ok(++prepares < 100, "the coordinator spins");
    return Promise.reject(keyLocked(ShardId(1), null));
  };
  const both = transaction([append(scene.keyIn(2), "1"), append(scene.keyIn(1), "2")]);
  assert.equal(codeOf(await scene.end(scene.send("n1", both))), "key_locked");
});
