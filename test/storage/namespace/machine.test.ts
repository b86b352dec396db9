import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Term } from "../../../cluster/types.ts";
import { plainRange, RangeRead } from "../../../server/data/namespaces/ranges.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import { frozenRecords } from "../../../storage/namespace/frozen-namespace.ts";
import { namespaceLimits } from "../../../storage/namespace/requests.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { everything, NamespaceHarness, put, remove } from "./harness.ts";
import { recomputeDigest } from "../../support/rows.ts";

const grant = (id: bigint, ttlSeconds: number) =>
  ({ type: "grant", id, ttlSeconds, quotaBytes: 2 ** 30 }) as const;

describe("The state machine of a namespace", () => {
  it(`keeps every revision until it is compacted, and then frees it (seed ${seed})`, async () => {
    const random = new Prng(seed);
    const harness = await NamespaceHarness.create();
    const model = new Map<string, string>();
    const states = new Map<number, readonly string[]>([[1, []]]);
    for (let step = 0; step < 600; step++) {
      const key = `k${random.between(0, 9)}`;
      if (random.next() < 0.6) {
        harness.run(put(key, `${step}`), put(`${key}b`));
        model.set(key, `${step}`).set(`${key}b`, "v");
      } else {
        harness.run(remove(key, `${key}c`));
        [key, `${key}b`].forEach((each) => model.delete(each));
      }
      const { revision, compacted } = harness.machine.status;
      states.set(
        revision,
        [...model.keys()].sort().map((each) => `${each}=${model.get(each)}`),
      );
      const past = random.between(Math.max(1, compacted - 2), revision);
      assert.deepEqual(harness.read(past), past < compacted ? "compacted" : states.get(past));
      if (step % 20 === 0) {
        harness.send({ type: "compact", revision: random.between(past, revision) });
        harness.lead(random.between(0, 1500));
        await (step % 100 === 0 ? harness.restart() : null);
      }
    }
    harness.run(put("k"));
    harness.run(remove("k", "l"));
    harness.run(put("last"));
    harness.send({ type: "compact", revision: harness.machine.ownRevision });
    harness.lead(4000);
    const { usedBytes, keys, isSweeping } = harness.machine.status;
    assert.deepEqual(
      { usedBytes, keys, isSweeping },
      { usedBytes: 69, keys: 1, isSweeping: false },
    );
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
  });

  it("refuses puts above the quota, until a deletion is compacted", async () => {
    const harness = await NamespaceHarness.create();
    harness.quotaBytes = 1000;
    assert.equal(harness.run(put("a", "x".repeat(1000))), "no_space");
    assert.equal(harness.run(put("a", "x".repeat(900))), "verdict");
    // The alarm compares the size with the quota, so puts must be able to reach it.
    assert.equal(harness.run(put("a")), "verdict");
    assert.ok(harness.machine.status.usedBytes >= 1000);
    assert.equal(harness.run(remove("a"), put("b")), "no_space");
    assert.equal(harness.run(remove("a")), "verdict");
    harness.send({ type: "compact", revision: 4 });
    harness.lead(1500);
    assert.equal(harness.run(put("b", "x".repeat(800))), "verdict");
  });

  it("still has the deletions of the compacted revision for a watch", async () => {
    const harness = await NamespaceHarness.create();
    harness.run(put("a"), put("b"));
    harness.run(remove("a", "c"));
    harness.send({ type: "compact", revision: 3 });
    harness.lead(1500);
    const from = { revision: 3, sub: 0 };
    const answer = harness.machine.query({
      type: "events",
      ...everything,
      from,
      wantPrevious: true,
    });
    assert.ok(answer.type === "events");
    assert.deepEqual(
      answer.events.map(({ current }) => current.version),
      [0, 0],
    );
  });

  it("compacts by age, and never what is younger", async () => {
    const harness = await NamespaceHarness.create();
    harness.historyMs = 10_000;
    for (let second = 0; second < 30; second++) {
      harness.run(put("a", `${second}`));
      harness.lead(1000);
    }
    const { revision, compacted } = harness.machine.status;
    assert.ok(
      compacted <= revision - 9 && compacted >= revision - 12,
      `${compacted} of ${revision}`,
    );
  });

  it("ends a lease with its keys in one revision, but not after a renewal or early", async () => {
    const harness = await NamespaceHarness.create();
    harness.lead(100);
    harness.send(grant(-5n, 3));
    harness.run(put("a", "v", -5n), put("b", "v", -5n), put("c", "v", -5n));
    harness.run(put("c"));
    harness.lead(2900);
    harness.nowMs += 200;
    const overtaken = harness.machine.dueCommands(10, Term(harness.term));
    assert.equal(overtaken.length, 1);
    harness.send({ type: "renew", id: -5n });
    harness.apply(overtaken);
    await harness.restart();
    harness.lead(2900);
    assert.deepEqual(harness.read(), ["a=v", "b=v", "c=v"]);
    harness.lead(200);
    assert.deepEqual([harness.read(), harness.machine.ownRevision], [["c=v"], 4]);
  });

  it("keeps the value or the lease of a key if a put leaves it out", async () => {
    const harness = await NamespaceHarness.create();
    harness.send(grant(1n, 3));
    harness.run(put("a", "old", 1n), put("b", "old", 1n), put("c", "old", 1n));
    harness.run(
      { ...put("a", "new"), lease: null },
      { ...put("b"), value: null },
      { ...put("c"), value: null, lease: null },
    );
    assert.deepEqual(harness.read(), ["a=new", "b=old", "c=old"]);
    harness.lead(3500);
    assert.deepEqual(harness.read(), ["b=old"]);
  });

  it("filters and sorts a range by the field that the request names", async () => {
    const harness = await NamespaceHarness.create();
    // Created, changed and version: a 3 7 2, b 4 6 3, c 2 2 1.
    [..."cabbba"].forEach((key) => harness.run(put(key)));
    const reading = { ask: (query) => harness.machine.query(query), pause() {} };
    for (const [fields, keys] of [
      [{ modRevisionMin: 6 }, "ab"],
      [{ modRevisionMax: 6 }, "bc"],
      [{ createRevisionMin: 4 }, "b"],
      [{ createRevisionMax: 3 }, "ac"],
      [{ createRevisionMin: 4, limit: 1 }, "b"],
      [{ sortTarget: "modRevision" }, "cba"],
      [{ sortTarget: "createRevision", sortOrder: "ascend", limit: 1 }, "c"],
      [{ sortTarget: "version", sortOrder: "descend" }, "bac"],
    ]) {
      const read = new RangeRead(reading, { ...plainRange(everything), ...fields }, { at: null });
      const kvs = (await Array.fromAsync(read.pages())).flat();
      assert.equal(kvs.map(({ key }) => Buffer.from(key)).join(""), keys, JSON.stringify(fields));
    }
  });

  it("refuses a command that touches too many keys, and changes nothing", async () => {
    const harness = await NamespaceHarness.create();
    harness.send(grant(1n, 60));
    harness.run(
      ...Array.from({ length: namespaceLimits.touchedKeys }, (_, at) => put(`k${at}`, "", 1n)),
    );
    assert.equal(harness.run(put("k", "", 1n)), "too_many_keys");
    harness.run(put("k"));
    assert.equal(harness.run(put("a"), remove("k", "l")), "too_many_keys");
    assert.equal(harness.run(put("k".repeat(namespaceLimits.keyBytes + 1))), "key_too_long");
    assert.equal(harness.machine.ownRevision, 3);
  });

  it("answers a retry with the first verdict", async () => {
    const harness = await NamespaceHarness.create();
    const command = { type: "run", request: put("a"), quotaBytes: 1000 } as const;
    const request = { origin: "n2", sequence: 1, ackedBelow: 1 };
    const first = harness.send(command, request);
    await harness.restart();
    assert.deepEqual(harness.send(command, request), first);
    assert.equal(harness.machine.ownRevision, 2);
  });

  it("jumps over lost revisions after a recovery, and sweeps across the gap", async () => {
    const harness = await NamespaceHarness.create();
    harness.run(put("a"));
    const command = { type: "revive" } as const;
    harness.apply([encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command })]);
    assert.deepEqual([harness.read(2), harness.read()], ["compacted", ["a=v"]]);
    harness.run(put("a", "w"));
    harness.send({ type: "compact", revision: 1_000_000_003 });
    harness.lead(3000);
    const { usedBytes, isSweeping } = harness.machine.status;
    assert.deepEqual([usedBytes, isSweeping], [66, false]);
  });

  it("reads few values in each step of a backup, and none of them from a cold disk", async () => {
    const harness = await NamespaceHarness.create();
    for (let first = 0; first < 600; first += 100) {
      harness.run(...Array.from({ length: 100 }, (_, at) => put(`k${first + at}`)));
    }
    await harness.restart();
    const { database } = harness;
    const loaded = new Set<string>();
    const getSync = database.getSync.bind(database);
    const load = async (keys: readonly Uint8Array[]) => keys.every((key) => loaded.add(key.join()));
    Object.assign(database, { readAhead: { isCold: true, load } });
    const frozen = harness.machine.freeze();
    const reads: boolean[] = [];
    database.getSync = (key) => (reads.push(loaded.has(key.join())), getSync(key));
    let keys = 0;
    for await (const { kvs } of frozenRecords(frozen, harness.machine.digest)) {
      keys += kvs.length;
      assert.ok(reads.length <= 50, `${reads.length} reads in one step`);
      assert.ok(reads.splice(0).every((wasLoaded) => wasLoaded));
    }
    await frozen.state.close();
    assert.equal(keys, 600);
  });

  it("loads the records of another namespace, even twice, but not over its own", async () => {
    const source = await NamespaceHarness.create();
    const target = await NamespaceHarness.create();
    source.send(grant(7n, 5));
    source.run(put("a"), put("b", "v", 7n), put("c"));
    source.run(remove("c"));
    assert.equal(source.send({ type: "load_begin" }).type, "refused");
    target.send({ type: "load_begin" });
    const frozen = source.machine.freeze();
    for await (const block of frozenRecords(frozen, source.machine.digest)) {
      [0, 1].forEach(() => target.send({ type: "load", ...block, quotaBytes: null }));
    }
    await frozen.state.close();
    assert.deepEqual([target.read(), target.run(put("d"))], ["loading", "loading"]);
    target.send({ type: "load_end", revision: 100 });
    assert.deepEqual([target.read(99), target.read(100)], ["compacted", source.read()]);
    await target.machine.leasesRestored;
    target.lead(5100);
    assert.deepEqual([target.read(), target.machine.ownRevision], [["a=v"], 101]);
  });
});
