import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { createCache } from "cache-manager";
import { Keyv } from "keyv";
import { Keyv as Keyv6 } from "keyv-6";
import { KeyvFlotilla } from "../../../client/adapters/keyv.ts";
import { Flotilla } from "../../../client/index.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { collect, fresh } from "./support.ts";

type Step = (context: { readonly expect: unknown }) => unknown;

/**
 * Runs `@keyv/test-suite`, which is written for Keyv 5. Its cases for compression are left out,
 * because they test a compressor and take no store.
 */
export async function runKeyvSuite(context: TestContext, client: Flotilla): Promise<void> {
  let ran = 0;
  for (const suite of [keyvTestSuite, keyvIteratorTests]) {
    const hooks = { before: [] as (() => unknown)[], after: [] as (() => unknown)[] };
    const cases: [string, Step][] = [];
    const runner = {
      beforeEach: (hook: () => unknown) => hooks.before.push(hook),
      afterEach: (hook: () => unknown) => hooks.after.push(hook),
      it: (name: string, step: Step) => cases.push([name, step]),
    };
    // Some cases leave a write in progress, so each case has its own keys.
    let prefix = "";
    suite(runner as never, Keyv, () => new KeyvFlotilla(client, { prefix }));
    for (const [name, step] of cases) {
      await context.test(name, async (each) => {
        prefix = `suite/${ran++}/`;
        await Promise.all(hooks.before.map((hook) => hook()));
        await step({ expect: expectOf(each) });
        await Promise.all(hooks.after.map((hook) => hook()));
      });
    }
  }
  assert.ok(ran > 30, `${ran} cases have run`);
}

/** Returns the part of vitest's `expect` that the suite uses. */
function expectOf(context: TestContext): unknown {
  const check: TestContext["assert"]["ok"] = (value, message) => context.assert.ok(value, message);
  const expect = (actual: unknown) => ({
    toBe: (expected: unknown) => context.assert.strictEqual(actual, expected),
    toEqual: (expected: unknown) => context.assert.deepStrictEqual(actual, expected),
    toBeTruthy: () => check(actual),
    toBeFalsy: () => check(!actual),
    toBeNull: () => check(actual === null),
    toBeUndefined: () => check(actual === undefined),
    toBeDefined: () => check(actual !== undefined),
  });
  // The plan must exist before the first use of `context.assert`.
  return Object.assign(expect, { assertions: (count: number) => context.plan(count) });
}

/** The functions that both versions of Keyv have. */
interface Cache {
  get(key: string): Promise<unknown>;
  set(key: string, value: unknown, ttl?: number): Promise<boolean>;
  has(key: string): Promise<boolean>;
  getMany(keys: string[]): Promise<unknown[]>;
  hasMany(keys: string[]): Promise<boolean[]>;
  setMany(items: { key: string; value: unknown }[]): Promise<boolean[]>;
  deleteMany(keys: string[]): Promise<boolean | boolean[]>;
  clear(): Promise<void>;
  iterator?(argument?: unknown): AsyncIterable<unknown[]>;
}

function openKeyv(client: Flotilla, version: 5 | 6, prefix: string, namespace?: string): Cache {
  const store = new KeyvFlotilla(client, { prefix });
  const options = namespace === undefined ? {} : { namespace };
  return version === 5 ? new Keyv(store, options) : new Keyv6(store, options);
}

async function share(client: Flotilla, version: 5 | 6): Promise<void> {
  const store = new KeyvFlotilla(client, { prefix: fresh() });
  if (version === 6) {
    assert.ok(new Keyv6(store, { namespace: "a" }));
    assert.throws(() => new Keyv6(store, { namespace: "b" }), /a store of its own/);
    return;
  }
  const first = new Keyv(store, { namespace: "a", throwOnErrors: true });
  const second = new Keyv(store, { namespace: "b" });
  await second.set("k", 1);
  await assert.rejects(first.clear(), /a store of its own/);
  assert.equal(await second.get("k"), 1);
}

/** Runs the cases that the suite lacks, with one version of Keyv. */
export async function runKeyvCases(
  context: TestContext,
  client: Flotilla,
  version: 5 | 6,
): Promise<void> {
  const open = openKeyv.bind(null, client, version);

  await context.test("clear leaves similar namespaces and prefixes alone", async () => {
    const prefix = fresh();
    const names = [undefined, "a", "ab", "a:b", "a::b", "a|b", "a/b"];
    const all = [...names.map((name) => open(prefix, name)), open(`${prefix}a/`, "b")];
    await client.put(`${prefix}a`, "foreign");
    await Promise.all(all.map((keyv, at) => keyv.set("k", at)));
    for (const [cleared, keyv] of all.entries()) {
      await keyv.clear();
      const expected = all.map((_, at) => (at > cleared ? at : undefined));
      assert.deepEqual(await Promise.all(all.map((each) => each.get("k"))), expected);
    }
    assert.equal((await client.get(`${prefix}a`))?.text(), "foreign");
  });

  await context.test("Keyvs that share a store cannot clear each other", () =>
    share(client, version),
  );

  await context.test("odd and long keys stay apart, and the iterator returns them", async () => {
    const keyv = open(fresh(), "n".repeat(2000));
    const long = "é\n".repeat(3000);
    const odd = ["a/../b", "/", "%2f", "%#", "{t}", "\ud800", "\udc00", "😀", "\0 ?#", "\ufeff"];
    const items = [...odd, long, `${long}x`].map((key, value) => ({ key, value }));
    await keyv.setMany(items);
    const pairs = await collect(keyv.iterator?.() ?? []);
    assert.deepEqual(
      pairs.toSorted((a, b) => Number(a[1]) - Number(b[1])),
      items.map(({ key, value }) => [key, value]),
    );
    assert.deepEqual(await keyv.getMany([long, "\udc00"]), [10, 6]);
  });

  await context.test("the functions for many keys answer in the form of this version", async () => {
    const keyv = open(fresh());
    const items = Array.from({ length: 300 }, (_, value) => ({ key: `k${value % 299}`, value }));
    assert.deepEqual(await keyv.setMany(items), Array(300).fill(true));
    assert.deepEqual(await keyv.getMany(["k298", "none", "k0"]), [298, undefined, 299]);
    assert.deepEqual(await keyv.hasMany(["none", "k1"]), [false, true]);
    assert.deepEqual(await keyv.deleteMany(["k1", "none"]), version === 5 ? false : [true, false]);
  });

  await context.test("the node removes what expires, whatever the time to live", async () => {
    const prefix = fresh();
    const keyv = open(prefix);
    // The time 0 means forever in Keyv 5, and at once in Keyv 6.
    const forever = version === 5 ? 0 : undefined;
    for (const ttl of [0.2, 1, 20.5, forever, 60_000.5, 3e11, 4e11, Infinity]) {
      assert.equal(await keyv.set(`t${ttl ?? 0}`, 1, ttl), true, `${ttl} ms`);
    }
    const left = await eventually("three keys have expired", limits.stepMs, async () => {
      const entries = await collect(client.list({ prefix }));
      return entries.length <= 5 ? entries : null;
    });
    assert.deepEqual(
      left.map(({ key, expiresInMs }) => `${key.replace(/.*[|:]/, "")} ${expiresInMs !== null}`),
      ["t0 false", "t300000000000 true", "t400000000000 false", "t60000.5 true", "tInfinity false"],
    );
  });
}

/** Checks cache-manager, large values, views, and the refusals of the store. */
export async function runCacheCases(
  context: TestContext,
  client: Flotilla,
  url: string,
): Promise<void> {
  await context.test("two instances of cache-manager share their results", async () => {
    const open = () => createCache({ stores: [new Keyv(new KeyvFlotilla(client))], ttl: 60_000 });
    const [first, second] = [open(), open()];
    assert.deepEqual(await first.wrap("user", () => ({ name: "Ada" })), { name: "Ada" });
    assert.deepEqual(await second.wrap("user", () => ({ name: "Ben" })), { name: "Ada" });
    await first.mset([{ key: "a", value: 1 }]);
    await second.del("user");
    assert.deepEqual(await first.mget(["a", "user"]), [1, undefined]);
    await second.clear();
    assert.equal(await first.get("a"), undefined);
  });

  await context.test("a value may exceed the limit for ordinary values", async () => {
    const value = "x".repeat(1_200_000);
    for (const version of [5, 6] as const) {
      const keyv = openKeyv(client, version, fresh());
      assert.equal(await keyv.set("large", value, 60_000), true);
      assert.equal(await keyv.has("large"), true);
      assert.ok((await keyv.get("large")) === value);
    }
  });

  await context.test("a store on a view lists and clears only the keys of the view", async () => {
    const open = (view: string) => new Keyv6(new KeyvFlotilla(client.within(view)));
    const [first, second] = [open("first/"), open("second/")];
    await Promise.all([first.set("k", 1), second.set("k", 2)]);
    await first.clear();
    assert.deepEqual(await collect(first.iterator()), []);
    assert.deepEqual(await collect(second.iterator()), [["k", 2]]);
  });

  await context.test("a failure of the client reaches Keyv", async () => {
    const closed = new Flotilla({ endpoints: [url] });
    await closed.close();
    const keyv = new Keyv(new KeyvFlotilla(closed), { throwOnErrors: true });
    await assert.rejects(keyv.set("k", 1), { code: "closed" });
    await assert.rejects(keyv.get("k"), { code: "closed" });
  });

  await context.test("an open prefix is refused", async () => {
    assert.throws(() => new KeyvFlotilla(client, { prefix: "" }), /ends with a slash/);
    assert.throws(() => new KeyvFlotilla(client, { prefix: "cache" }), /ends with a slash/);
  });

  await context.test("a value needs no serialization, and a deletion finds it once", async () => {
    const keyv = new Keyv6(new KeyvFlotilla(client, { prefix: fresh() }), { serialization: false });
    for (const value of [new Map([[1n, new Date(0)]]), ["x".repeat(1_200_000)]]) {
      await keyv.set("k", value, 60_000);
      assert.deepEqual(await keyv.get("k"), value);
      assert.deepEqual([await keyv.delete("k"), await keyv.delete("k")], [true, false]);
    }
  });
}
