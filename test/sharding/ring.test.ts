import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { hash32 } from "../../cluster/sharding/hash.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import { hashOf } from "../../cluster/sharding/routing.ts";
import { fuzzParameters } from "../support/seed.ts";
import { bareShard, bytes, found } from "../support/maps.ts";

/** Returns shards 1 to `shardCount`, which get the tokens in turn. */
function shardsWith(tokens: readonly number[], shardCount: number): ReturnType<typeof bareShard>[] {
  const sorted = [...new Set(tokens)].sort((a, b) => a - b);
  return Array.from({ length: shardCount }, (_, shard) =>
    bareShard(
      shard + 1,
      sorted.filter((_token, index) => index % shardCount === shard),
    ),
  );
}

test("A key belongs to the owner of the first token at or after its hash, around the circle", async () => {
  const token = fc.oneof(
    fc.nat(2 ** 31),
    fc.integer({ min: 0, max: 2 ** 32 - 1 }),
    fc.constantFrom(0, 1, 2 ** 31, 2 ** 32 - 1),
  );
  const tokens = fc.array(token, { minLength: 1, maxLength: 40 });
  await fc.assert(
    fc.property(tokens, fc.integer({ min: 1, max: 4 }), (list, shardCount) => {
      const shards = shardsWith(list, shardCount);
      const ring = new Ring({ shards });
      const points = shards.flatMap((shard) => shard.tokens.map((at) => ({ at, id: shard.id })));
      points.sort((a, b) => a.at - b.at);
      for (let i = 0; i < 50; i++) {
        const key = bytes(`key-${i}`);
        const owner = points.find((point) => point.at >= hash32(key)) ?? points[0];
        assert.equal(ring.shardOf(key), owner?.id);
      }
    }),
    fuzzParameters(300),
  );
});

test("A token owns the hash that equals it, and not the next one", () => {
  const hash = hash32(bytes("edge"));
  const owner = (token: number): number => {
    const shards = [bareShard(1, [token]), bareShard(2, [(token + 2 ** 31) % 2 ** 32])];
    return new Ring({ shards }).shardOf(bytes("edge"));
  };
  assert.equal(owner(hash), 1);
  assert.equal(owner(hash + 1), 1);
  assert.equal(owner(hash - 1), 2);
});

test("Keys with one tag share a shard", () => {
  const ring = new Ring(found({ shardCount: 64 }));
  const shards = Array.from({ length: 100 }, (_, i) => ring.shardOf(bytes(`cart/{u7}/${i}`)));
  assert.deepEqual(new Set(shards), new Set([ring.shardOf(bytes("u7"))]));
});

test("Only the bytes inside {tag} are hashed, by the rules of Redis Cluster", () => {
  const whole = ["users/42", "/", "foo{}{bar}", "foo{bar", "foo}bar{", "{}"];
  for (const [key, hashed] of [
    ["{user1000}.following", "user1000"],
    ["foo{bar}{zap}", "bar"],
    ["foo{{bar}}zap", "{bar"],
    ["a}b{c}", "c"],
    ...whole.map((each) => [each, each] as const),
  ] as const) {
    assert.equal(hashOf(bytes(key)), hash32(bytes(hashed)), key);
  }
});

test("The keys with a prefix have one shard only if the prefix has a whole tag", () => {
  const ring = new Ring(found({}));
  const shard = ring.shardOf(bytes("mail"));
  const prefixes = ["{mail}", "x/{mail}/1", "", "mail", "{mail", "{}a"];
  assert.deepEqual(
    prefixes.map((prefix) => ring.shardOfPrefix(bytes(prefix))),
    [shard, shard, null, null, null, null],
  );
});

test("Shares add up to one, and match the fraction of the keys that each shard gets", () => {
  const ring = new Ring(found({ shardCount: 5 }));
  const shares = ring.shares();
  assert.deepEqual([...shares.keys()].sort(), [1, 2, 3, 4, 5]);
  const total = [...shares.values()].reduce((sum, share) => sum + share, 0);
  assert.ok(Math.abs(total - 1) < 1e-9);
  const keys = 100_000;
  const counts = new Map<number, number>();
  for (let i = 0; i < keys; i++) {
    const shard = ring.shardOf(bytes(`key/${i}`));
    counts.set(shard, (counts.get(shard) ?? 0) + 1);
  }
  for (const [shard, share] of shares) {
    // A difference of 0.7 % is more than five standard deviations.
    assert.ok(Math.abs((counts.get(shard) ?? 0) / keys - share) < 0.007, `shard ${shard}`);
  }
});

test("A ring without a token is a programmer's error", () => {
  assert.throws(() => new Ring({ shards: [bareShard(1, [])] }), /needs a token/);
});
