import assert from "node:assert/strict";
import { test } from "node:test";
import { KeyList } from "../../storage/codec/key-list.ts";
import { decodeWith, encodeWith, writeList } from "../../storage/codec/wire-codec.ts";
import { latin1Of } from "../../storage/disk/key-ranges.ts";
import { PrefixTree } from "../../storage/disk/prefix-tree.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";

function anyText(random: Prng): string {
  return Array.from({ length: random.range(0, 7) }, () => (random.chance(0.5) ? "a" : "b")).join(
    "",
  );
}

test("a prefix tree finds the same prefixes as a search through all of them", (t) => {
  t.diagnostic(`SEED=${seed}`);
  const random = new Prng(seed);
  const tree = new PrefixTree<{ prefix: string }>();
  const model = new Set<string>();
  for (let step = 0; step < 10_000; step += 1) {
    const prefix = anyText(random);
    if (random.chance(0.2)) {
      tree.set(prefix, { prefix });
      model.add(prefix);
    } else {
      tree.delete(prefix);
      model.delete(prefix);
    }
    const key = anyText(random);
    const found: string[] = [];
    tree.forPrefixesOf(key, (value) => found.push(value.prefix));
    assert.deepEqual(found, [...model].filter((each) => key.startsWith(each)).sort());
    assert.equal(tree.get(key)?.prefix, model.has(key) ? key : undefined);
  }
});

test("a key list behaves like a set, and has the encoding of a plain list", (t) => {
  t.diagnostic(`SEED=${seed}`);
  const random = new Prng(seed);
  const model = new Set<string>();
  let list = KeyList.empty;
  for (let step = 0; step < 2000; step += 1) {
    const key = anyText(random).repeat(30);
    const isAdded = random.chance(0.5);
    const changed = isAdded ? list.with(Buffer.from(key)) : list.without(Buffer.from(key));
    model[isAdded ? "add" : "delete"](key);
    const encoded = encodeWith((writer) => changed.write(writer), null);
    const plain = encodeWith(
      (writer, keys) => writeList(writer, keys, (to, each) => to.string(each)),
      [...model],
    );
    assert.deepEqual(encoded, plain);
    list = decodeWith(KeyList.read, encoded);
    assert.deepEqual([...list].map(latin1Of), [...model]);
    const { length } = [...model].join("");
    assert.deepEqual([list.isShorterThan(length), list.isShorterThan(length + 1)], [false, true]);
  }
});
