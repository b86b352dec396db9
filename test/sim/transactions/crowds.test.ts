import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../../cluster/types.ts";
import { bytes } from "../node/simulated-door.ts";
import { acquire, append, get, listOf, remove, transaction } from "./requests.ts";
import { codeOf, done, Scene } from "./scene.ts";

const hasVersion = (key: string, operand: number) =>
  ({ key: bytes(key), target: "version", operator: "equal", operand }) as const;
const prepares = (scene: Scene) =>
  scene.applied.filter(({ command }) => command.type === "txn_prepare").length;

/** Starts a cluster with the list `0` under two keys of two shards. */
async function start(nodes = 3, shards = 3) {
  const scene = await Scene.start(nodes, shards);
  const [a, b] = [scene.keyIn(1), scene.keyIn(2)];
  const both = (element: string) => [append(a, element), append(b, element)];
  done(await scene.end(scene.send("n1", transaction(both("0")))));
  await scene.settled(a, b);
  await scene.cluster.pass(200);
  scene.applied.length = 0;
  return { scene, a, b, both };
}

test("a transaction that is bound to fail takes no key locks", async () => {
  const { scene, a, b, both } = await start();
  const lock = scene.keyIn(3, "lock");
  done(await scene.end(scene.send("n1", acquire(lock, "other", 60_000))));
  await scene.cluster.pass(200);
  const fence = { lock: bytes(lock), token: Revision(1) };
  const isOther = { ...hasVersion(b, 0), target: "value", operand: bytes("other") } as const;
  const ifAbsent = { ...append(b, "1"), condition: { type: "absent" } } as const;
  const cases = [
    [transaction(both("1"), { compares: [hasVersion(a, 0)] }), "ok"],
    [transaction(both("1"), { compares: [hasVersion(a, 1), hasVersion(b, 0)] }), "ok"],
    [transaction(both("1"), { compares: [isOther], failure: [get(a), get(b)] }), "ok"],
    [transaction([append(a, "1"), ifAbsent]), "precondition_failed"],
    [transaction(both("1"), { fence }), "lock_lost"],
    [{ ...append(a, "1"), fence }, "lock_lost"],
  ] as const;
  for (const [at, [request, code]] of cases.entries()) {
    for (const key of [null, `key${at}`]) {
      const answer = await scene.end(scene.send(`n${1 + (at % 3)}`, request, key));
      assert.equal(codeOf(answer), code);
      if (code === "ok") {
        const { result } = done(answer);
        const lists = result.results.map(({ record }) => listOf(record));
        assert.deepEqual([result.succeeded, lists], [false, request.failure.map(() => ["0"])]);
      }
    }
  }
  assert.deepEqual(await scene.settled(a, b), [["0"], ["0"]]);
  assert.equal(prepares(scene), 0);

  const writing = transaction([], { compares: [hasVersion(a, 0)], failure: both("2") });
  done(await scene.end(scene.send("n1", writing)));
  assert.deepEqual((await scene.settled(a, b)).map(String), ["0,2", "0,2"]);
});

test("a repeated request gets its first answer, whatever its comparison says by now", async () => {
  const { scene, a, b, both } = await start();
  const succeeds = async (via: string, request, key: string) => {
    const { result } = done(await scene.end(scene.send(via, request, key)));
    await scene.cluster.pass(200);
    return result.succeeded;
  };
  const won = transaction(both("1"), { compares: [hasVersion(a, 1), hasVersion(b, 1)] });
  assert.equal(await succeeds("n1", won, "won"), true);
  assert.equal(await succeeds("n2", won, "won"), true);

  const lost = transaction(both("2"), { compares: [hasVersion(b, 0)] });
  assert.equal(await succeeds("n1", lost, "lost"), false);
  done(await scene.end(scene.send("n1", remove(b))));
  assert.equal(await succeeds("n2", lost, "lost"), false);
  assert.deepEqual(await scene.settled(a, b), [["0", "1"], []]);
});

for (const nodes of [3, 7]) {
  test(`of 210 rivals on ${nodes} nodes, one for each node takes key locks`, async () => {
    const { scene, a, b, both } = await start(nodes);
    const compares = [hasVersion(a, 1), hasVersion(b, 1)];
    // Each request is sent twice, and their first keys differ.
    const sent = Array.from({ length: 210 }, (_, at) => {
      const number = at >> 1;
      const own = number % 2 === 0 ? compares : compares.toReversed();
      const request = transaction(both(`e${number}`), { compares: own });
      return scene.send(`n${1 + (at % nodes)}`, request, `key${number}`);
    });
    const answers = await scene.end(Promise.all(sent));
    const winners = answers.flatMap((each, at) => (done(each).result.succeeded ? at >> 1 : []));
    assert.deepEqual(winners, [winners[0], winners[0]]);
    const list = ["0", `e${winners[0]}`];
    assert.deepEqual(await scene.settled(a, b), [list, list]);
    // After a conflict, an attempt prepares both shards.
    assert.ok(prepares(scene) <= 3 * nodes, `${prepares(scene)} parts were prepared`);
  });
}

test("rivals that leave each other's comparisons true all commit", async () => {
  const { scene, a, b } = await start();
  const put = { ...remove(a), type: "put", value: bytes("0,"), contentType: "", ttlMs: null };
  const compares = [{ ...hasVersion(a, 0), target: "value", operand: put.value }];
  const sent = Array.from({ length: 40 }, (_, at) =>
    scene.send("n1", transaction([put, append(b, `e${at}`)], { compares })),
  );
  const answers = await scene.end(Promise.all(sent));
  assert.ok(answers.every((each) => done(each).result.succeeded));
});

test("a rival that hangs does not keep others from its keys", async () => {
  const { scene, a, b, both } = await start();
  const compares = [hasVersion(a, 1)];
  const far = scene.keyIn(3);
  scene.delayMs = ({ shard }) => (shard === 3 ? 4000 : 0);
  const hanging = scene.send("n1", transaction([append(a, "1"), append(far, "1")], { compares }));
  const next = scene.send("n1", transaction(both("2"), { compares }));
  assert.equal(codeOf(await scene.end(next)), "ok");
  await scene.end(hanging);
  assert.deepEqual((await scene.settled(a, b)).map(String), ["0,2", "0,2"]);
});
