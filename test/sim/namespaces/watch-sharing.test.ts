import assert from "node:assert/strict";
import { test } from "node:test";
import { Holding } from "../../../server/base/budget/budget.ts";
import type { WatchMessage } from "../../../server/data/keyspace/namespace-service.ts";
import { RangeIndex } from "../../../server/data/namespaces/range-index.ts";
import { rangeOfKey } from "../../../server/data/namespaces/rights.ts";
import { Chronicle, deletionOf, find } from "../../checkers/etcd-model.ts";
import { checkEtcdWatch, type WatchRecord } from "../../checkers/etcd-watches.ts";
import { put, remove } from "../../storage/namespace/harness.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { WatchRig } from "./watch-rig.ts";

const numbers = (count: number) => Array.from({ length: count }, (_, at) => at);
const oneKey = (key: string) => rangeOfKey(Buffer.from(key));
const revisionsIn = (message: WatchMessage) =>
  message.type === "events" ? message.events.map(({ current }) => current.modRevision) : [];

test(`the index finds the same ranges as a list does (SEED=${seed})`, () => {
  const random = new Prng(seed);
  const key = () => numbers(random.range(0, 4)).reduce((it) => it + random.pick([..."\0abc"]), "");
  const index = new RangeIndex<{ id: number; bounds: [string, string] }>();
  const list: { id: number; bounds: [string, string] }[] = [];
  for (const id of numbers(4000)) {
    if (list.length > 0 && random.chance(id % 1000 < 500 ? 0.2 : 0.8)) {
      index.delete(list.splice(Math.floor(random.next() * list.length), 1)[0] ?? assert.fail());
    } else {
      const [start = "", end = ""] = [key(), key()].sort();
      const last = random.pick([`${start}\0`, `${start}d`, `${end}\0`, "\uffff"]);
      list.push({ id, bounds: [start, last] });
      index.add(list.at(-1) ?? assert.fail());
    }
    const keys = numbers(random.range(0, 4)).map(key).sort();
    assert.deepEqual(
      index.matching(keys).toSorted((a, b) => a.id - b.id),
      list.filter(({ bounds: [start, end] }) => keys.some((it) => it >= start && it < end)),
    );
  }
});

test("the index takes 50,000 ranges in their order", () => {
  const index = new RangeIndex();
  const items = numbers(50_000).map((n) => ({ bounds: [`${1e5 + n}/`, `${1e5 + n}0`] as const }));
  items.forEach((item) => index.add(item));
  items.slice(0, 25_000).forEach((item) => index.delete(item));
  assert.deepEqual(index.matching(["100007/a", "149999/a"]), [items.at(-1)]);
});

test(`watches that share reads get what a plain history has (SEED=${seed})`, async (context) => {
  const [rig, random, chronicle] = [
    await WatchRig.create(context),
    new Prng(seed),
    new Chronicle(),
  ];
  const keys = [..."abcdefgh"];
  const write = () => {
    const modRevision = chronicle.revision + 1;
    const changes = random.sample(keys, random.pick([1, 1, 3])).map((text) => {
      const [key, value] = [Buffer.from(text), Buffer.from(`${modRevision}`)];
      const old = find(chronicle.keysAt(modRevision - 1), key);
      const [createRevision, version] = [old?.createRevision ?? modRevision, old?.version ?? 0];
      return old !== null && random.chance(0.2)
        ? deletionOf(old, modRevision)
        : { key, value, createRevision, modRevision, version: version + 1, lease: 0n };
    });
    rig.harness.run(
      ...changes.map(({ key, value, version }) =>
        version === 0 ? remove(`${key}`) : put(`${key}`, `${value}`),
      ),
    );
    chronicle.append(changes);
  };
  rig.beforeAnswer = () => (random.chance(0.5) ? rig.pause() : null);
  const wait = async () => {
    for (let turns = random.pick([1, 3, 40]); turns > 0; turns--) {
      await rig.pause();
    }
  };
  const records: WatchRecord[] = [];
  const streams = [0, 0.1, 0.5, 1].map((slowness) => {
    const [open, progress] = [new Map<bigint, WatchRecord>(), [] as number[]];
    const set = rig.stream((message) => {
      const { id, type, revision } = message;
      for (const [own, { received }] of open) {
        if (id === null ? received.length > 0 : id === own) {
          received.push({ message, compactedMax: -1 });
        }
      }
      progress.push(...(id === null ? [revision] : []));
      open.delete(type === "cancelled" ? id : -1n);
      return random.chance(slowness) ? wait() : null;
    });
    return { set, open, progress };
  });
  numbers(700).forEach(write);
  for (const step of numbers(500)) {
    const { set, open } = random.pick(streams);
    numbers(random.pick([0, 0, 0, 1, 4])).forEach(write);
    if (random.chance(0.2)) {
      const [start, back] = [Buffer.from(random.pick(keys)), random.pick([3, 40, 700])];
      const watch = rig.watch({
        ...random.pick([rangeOfKey(start), { start }, { start, end: Buffer.from("hh") }]),
        ...random.pick([{}, { wantsPuts: false }, { wantPrevious: false }]),
        startRevision: random.chance(0.2) ? 0 : chronicle.revision + 2 - random.range(0, back),
        wantsProgress: random.chance(0.5),
      });
      records.push({ watch, received: [] });
      open.set(BigInt(step), records.at(-1) ?? assert.fail());
      await set.add(BigInt(step), watch);
    } else if (random.chance(0.1) && open.size > 0) {
      set.cancel(random.pick([...open.keys()]));
    } else if (random.chance(0.2)) {
      set.requestProgress();
    }
    await rig.turn(random.pick([1, 60]));
  }
  numbers(2).forEach(write);
  streams.forEach(({ set }) => set.requestProgress());
  await rig.settle();
  assert.deepEqual(records.flatMap((record) => checkEtcdWatch(chronicle, record)).slice(0, 1), []);
  assert.deepEqual(
    streams.map(({ progress }) => progress.at(-1)),
    streams.map(() => chronicle.revision),
  );
});

test("1,000 watches of single keys resume 10,000 changes back in few passes", async (context) => {
  const rig = await WatchRig.create(context);
  numbers(10_000).forEach((n) => rig.harness.run(put(`k${n % 1000}`)));
  const pagesOfPass = 20;
  for (const [name, streamCount, startOf, turnsEach] of [
    ["on one stream", 1, () => 2, 0],
    ["on 1,000 streams, from different revisions", 1000, (n: number) => 2 + n * 9, 0],
    ["one after the other, within half a second", 1000, () => 2, 1],
  ] as const) {
    const seen = numbers(1000).map((): number[] => []);
    const streams = numbers(streamCount).map(() =>
      rig.stream((message) => (seen[Number(message.id)]?.push(...revisionsIn(message)), null)),
    );
    // This client never has room again.
    await rig.stream(() => new Promise(() => {})).add(0n, rig.watch({ startRevision: 2 }));
    rig.counts.pages = 0;
    for (const n of numbers(1000)) {
      const watch = rig.watch({ ...oneKey(`k${n}`), startRevision: startOf(n) });
      await streams[n % streamCount]?.add(BigInt(n), watch);
      await (turnsEach > 0 && rig.turn(0.5));
    }
    await rig.settle();
    const expected = (n: number) => numbers(10).map((round) => 2 + n + 1000 * round);
    assert.deepEqual(
      seen,
      numbers(1000).map((n) => expected(n).filter((revision) => revision >= startOf(n))),
    );
    const passesMax = turnsEach > 0 ? 3 : 2;
    assert.ok(rig.counts.pages <= passesMax * pagesOfPass, `${name}: ${rig.counts.pages} pages`);
  }
});

test("10,000 watches begin with one confirmation, and a put visits only its own", async (context) => {
  const rig = await WatchRig.create(context);
  const told: string[] = [];
  const watches = rig.stream(({ id, type }) => (told.push(`${id} ${type}`), null));
  const visited = new Set<number>();
  for (const n of numbers(10_000)) {
    const prefix = { start: Buffer.from(`${n}/`), end: Buffer.from(`${n}0`) };
    const watch = new Proxy(rig.watch(n % 2 === 0 ? oneKey(`${n}/a`) : prefix), {
      get: (target, name) => (visited.add(n), Reflect.get(target, name)),
    });
    await watches.add(BigInt(n), watch, n > 0);
  }
  await rig.settle();
  assert.deepEqual([told.splice(0).length, rig.counts], [10_000, { pages: 0, confirmations: 1 }]);
  visited.clear();
  rig.harness.run(put("4/a"), put("7/a"), put("other"));
  watches.requestProgress();
  await rig.settle();
  assert.deepEqual(told, ["4 events", "7 events", "null progress"]);
  assert.deepEqual([[...visited], rig.counts.pages], [[4, 7], 1]);
});

test("at the client's limit of memory, large events and new watches wait", async (context) => {
  const rig = await WatchRig.create(context);
  const told: string[] = [];
  const watches = rig.stream((message) => {
    told.push(`${message.id} ${revisionsIn(message).join() || message.type}`);
    return rig.pause();
  });
  await watches.add(1n, rig.watch({}));
  await watches.add(2n, rig.watch({}));
  await rig.settle();
  const others = new Holding(rig.account);
  assert.equal(others.hold((96 << 20) - rig.account.heldBytes, 1.25), null);
  const added = watches.add(3n, rig.watch({ startRevision: 2 }));
  for (const value of ["small", "x".repeat(1 << 20)]) {
    rig.harness.run(put("a", value));
    await rig.settle();
  }
  assert.deepEqual(told.splice(0), ["1 created", "2 created", "1 2", "2 2"]);
  others.release();
  await added;
  await rig.settle();
  const ofWatch = (id: number) => told.filter((it) => it.startsWith(`${id} `)).join();
  assert.deepEqual([ofWatch(1), ofWatch(2)], ["1 3", "2 3"]);
  assert.match(ofWatch(3), /^3 created,3 2,(3 )?3$/);
  assert.ok(rig.account.heldBytes < 10_000);
});

test("each watch gets its part of a large revision in pages, before later events", async (context) => {
  const rig = await WatchRig.create(context);
  numbers(1200).forEach((n) => rig.harness.run(put(`k${1000 + n}`, "x".repeat(10_000))));
  const told = numbers(4).map((): string[] => []);
  let heldMax = 0;
  const watches = rig.stream(async (message) => {
    let count = 0;
    for await (const events of message.type === "large" ? message.read() : []) {
      count += events.filter(({ previous }) => previous?.value.length === 10_000).length;
      heldMax = Math.max(heldMax, rig.account.heldBytes);
    }
    told[Number(message.id)]?.push(`${message.type} ${count}`);
  });
  await watches.add(0n, rig.watch({}));
  await watches.add(1n, rig.watch(oneKey("k2100")));
  await watches.add(2n, rig.watch(oneKey("other")));
  await rig.settle();
  rig.harness.run(remove("k", "l"));
  rig.harness.run(put("k2100"));
  // The first pages show that the revision is large. This watch begins in the middle of its keys.
  while (rig.counts.pages < 6) {
    await rig.turn();
  }
  await watches.add(3n, rig.watch({ ...oneKey("k1000"), startRevision: 1202 }));
  await rig.settle();
  assert.deepEqual(told, [
    ["created 0", "large 1200", "events 0"],
    ["created 0", "large 1", "events 0"],
    ["created 0"],
    ["created 0", "events 0"],
  ]);
  assert.ok(heldMax > 1 << 20 && heldMax < 2 << 20, `${heldMax} bytes`);
});

test("a read that ends within a revision leaves all of it to the next one", async (context) => {
  const rig = await WatchRig.create(context);
  numbers(900).forEach((n) => rig.harness.run(put(`k${1000 + n}`, "x".repeat(2000))));
  ["k10", "k13", "k16"].forEach((start, at) => rig.harness.run(remove(start, `k1${3 * at + 3}`)));
  const told: number[] = [];
  const watches = rig.stream((message) => (told.push(...revisionsIn(message)), null));
  await watches.add(0n, rig.watch({ startRevision: 902 }));
  await rig.settle();
  assert.deepEqual(
    told,
    [902, 903, 904].flatMap((revision) => Array(300).fill(revision)),
  );
});
