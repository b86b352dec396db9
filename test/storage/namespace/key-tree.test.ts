import assert from "node:assert/strict";
import { it } from "node:test";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import { KeyTree } from "../../../storage/namespace/key-tree.ts";
import { StateStore } from "../../../storage/state/state-store.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { NamespaceHarness } from "./harness.ts";

it(`the tree of keys lists and counts like a sorted map, whenever it is written (seed ${seed})`, async () => {
  const random = new Prng(seed);
  const { database } = await NamespaceHarness.create();
  const [store, otherStore] = [0, 1].map(() => new StateStore(database, firstNamespaceShard, null));
  assert.ok(store && otherStore);
  const [tree, other] = [new KeyTree(store, 1, 30), new KeyTree(otherStore, 1, 30)];
  const model = new Map<string, boolean>();
  const anyKey = () =>
    String.fromCharCode(...random.bytes(random.between(1, 3)).map((b) => b & 0x87));
  for (let step = 0; step < 12_000; step++) {
    // Phases of growth alternate with phases that empty the tree.
    const isGrowing = step % 3000 < 1200;
    const key = isGrowing ? anyKey() : ([...model.keys()][0] ?? anyKey());
    if (isGrowing && random.next() < 0.9) {
      model.set(key, random.next() < 0.7);
      [tree, other].forEach((each) => each.set(key, model.get(key) === true));
    } else {
      model.delete(key);
      [tree, other].forEach((each) => each.remove(key));
    }
    if (step % 23 === 0) {
      tree.flush();
      tree.reload();
      const [start, end] = [anyKey(), random.next() < 0.2 ? null : anyKey()];
      const all = [...model.keys()].filter((k) => k >= start && (end === null || k < end)).sort();
      const live = all.filter((each) => model.get(each));
      assert.equal(tree.count(start, end), live.length);
      assert.deepEqual(tree.list(start, end, 40, false), live.slice(0, 40));
      assert.deepEqual(tree.list(start, end, Infinity, true), all);
    }
  }
  [tree, other].forEach((each) => each.flush());
  assert.equal(store.digest, otherStore.digest);
  const scan = store.scan(1, new Uint8Array(0), null);
  assert.equal((await scan.next(100)).length, 1, "only the root of an empty tree is left");
  await scan.close();
});
