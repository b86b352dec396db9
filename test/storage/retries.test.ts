import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { firstFeatureLevel } from "../../cluster/feature-level.ts";
import type { Command, CommandEnvelope, CommandOutcome } from "../../storage/commands/commands.ts";
import { timePassedMsMax } from "../../storage/retries/kept-answers.ts";
import { stateLimits } from "../../storage/state/state-limits.ts";
import { bytes, type HarnessOptions, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

function asked(
  command: Command,
  sequence: number,
  more: { readonly origin?: string; readonly ackedBelow?: number } = {},
): CommandEnvelope {
  const { origin = "n1/1", ackedBelow = 0 } = more;
  return { ...plain(command), request: { origin, sequence, ackedBelow } };
}

function keyed(
  command: Command,
  key: string,
  fingerprint = "f",
  client = "10.0.0.1",
): CommandEnvelope {
  return { ...plain(command), idempotency: { key, fingerprint, client } };
}

function one(harness: ShardHarness, envelope: CommandEnvelope): CommandOutcome {
  const [outcome] = harness.apply([envelope]);
  assert.ok(outcome !== undefined);
  return outcome;
}

function text(harness: ShardHarness, key: string): string | null {
  const record = harness.machine.get(bytes(key));
  return record === null ? null : Buffer.from(record.value).toString();
}

async function everywhere(
  harness: ShardHarness,
  check: (at: ShardHarness) => void,
  options: HarnessOptions = {},
): Promise<void> {
  check(harness);
  await harness.persist();
  await harness.restart();
  check(harness);
  await harness.persist();
  const other = await ShardHarness.create(options);
  await harness.sendSnapshot(other);
  check(other);
}

describe("a repeated request", () => {
  it("is applied once and gets its first answer, even after a restart and on a replica that has received a snapshot", async () => {
    const harness = await ShardHarness.create();
    const first = one(harness, asked(make.increment("n", 1n), 5));
    harness.run(make.put("other", "x"));
    await everywhere(harness, (at) => {
      const again = one(at, asked(make.increment("n", 1n), 5));
      assert.deepEqual(again, { ...first, replayed: true });
      assert.equal(text(at, "n"), "1");
    });
  });

  it("within one entry is applied once", async () => {
    const harness = await ShardHarness.create();
    const envelope = asked(make.increment("n", 1n), 1);
    const outcomes = harness.apply([envelope, envelope]);
    assert.deepEqual(
      outcomes.map((outcome) => outcome.replayed),
      [false, true],
    );
    assert.equal(text(harness, "n"), "1");
  });

  it("is stale once its answer is acknowledged, and then changes nothing", async () => {
    const harness = await ShardHarness.create();
    one(harness, asked(make.increment("n", 1n), 1));
    one(harness, asked(make.increment("n", 1n), 2, { ackedBelow: 2 }));
    await everywhere(harness, (at) => {
      assert.equal(one(at, asked(make.increment("n", 1n), 1)).result.type, "stale_request");
      assert.equal(one(at, asked(make.increment("n", 1n), 2)).replayed, true);
      assert.equal(text(at, "n"), "2");
    });
  });

  it("is identified by its origin, too", async () => {
    const harness = await ShardHarness.create();
    one(harness, asked(make.increment("n", 1n), 1, { origin: "n1/1" }));
    one(harness, asked(make.increment("n", 1n), 1, { origin: "n1/2" }));
    one(harness, asked(make.increment("n", 1n), 1, { origin: "n2/1" }));
    assert.equal(text(harness, "n"), "3");
  });

  it("may overtake earlier ones", async () => {
    const harness = await ShardHarness.create();
    for (const sequence of [3, 1, 2, 1, 3]) {
      one(harness, asked(make.append("log", String(sequence)), sequence));
    }
    assert.equal(text(harness, "log"), "312");
    one(harness, asked(make.append("log", "4"), 4, { ackedBelow: 4 }));
    assert.equal(one(harness, asked(make.append("log", "2"), 2)).result.type, "stale_request");
    assert.equal(text(harness, "log"), "3124");
  });

  it("gets an answer without records if the answer was too large", async () => {
    const harness = await ShardHarness.create({ limits: { answerBytesMax: 100 } });
    harness.run(make.put("k", "x".repeat(200)));
    const command = make.delete("k", { wantPrevious: true });
    const first = one(harness, asked(command, 1));
    assert.ok(first.result.type === "delete");
    assert.equal(first.result.previous?.value.length, 200);
    await everywhere(harness, (at) => {
      const again = one(at, asked(command, 1));
      const result = { ...first.result, previous: null };
      assert.deepEqual(again, { ...first, result, replayed: true, isAbridged: true });
    });
  });

  it("gets only the information that it was applied if the answer is too large even without records", async () => {
    const harness = await ShardHarness.create({ limits: { answerBytesMax: 20 } });
    const operations = Array.from({ length: 10 }, (_, at) => make.put(`k${at}`, "v"));
    const command = {
      type: "transaction",
      compares: [],
      success: operations,
      failure: [],
    } as const;
    const first = one(harness, asked(command, 1));
    const again = one(harness, asked(command, 1));
    assert.deepEqual(again.result, { type: "answer_not_kept" });
    assert.deepEqual([again.replayed, again.revision], [true, first.revision]);
  });
});

describe("retry windows", () => {
  it("keep a limited number of answers, and never apply a forgotten request twice", async () => {
    const harness = await ShardHarness.create({ limits: { windowAnswersMax: 3 } });
    for (let sequence = 1; sequence <= 5; sequence++) {
      one(harness, asked(make.increment("n", 1n), sequence));
    }
    const types = [1, 2, 3, 4, 5].map((sequence) => {
      const { result, replayed } = one(harness, asked(make.increment("n", 1n), sequence));
      return replayed ? "replayed" : result.type;
    });
    assert.deepEqual(types, ["stale_request", "stale_request", "replayed", "replayed", "replayed"]);
    assert.equal(text(harness, "n"), "5");
  });

  it("keep a limited number of bytes", async () => {
    const harness = await ShardHarness.create({ limits: { windowBytesMax: 1000 } });
    for (let sequence = 1; sequence <= 20; sequence++) {
      harness.run(make.put("k", "x".repeat(300)));
      one(harness, asked(make.put("k", "", { wantPrevious: true }), sequence));
    }
    const kept = Array.from({ length: 20 }, (_, i) => i + 1).filter(
      (sequence) => one(harness, asked(make.delete("k"), sequence)).replayed,
    );
    assert.deepEqual(kept, [18, 19, 20]);
  });

  it("are limited in number, and the least recently used one is removed first", async () => {
    const harness = await ShardHarness.create({ limits: { retryWindowsMax: 2 } });
    const ask = (origin: string) => one(harness, asked(make.increment("n", 1n), 1, { origin }));
    ask("a");
    ask("b");
    ask("a");
    ask("c");
    await harness.persist();
    await harness.restart();
    assert.equal(ask("a").replayed, true);
    assert.equal(ask("c").replayed, true);
    assert.equal(ask("b").replayed, false);
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
  });
});

describe("an idempotency key", () => {
  it("gets its first outcome again, even a failure, as long as it is kept", async () => {
    const harness = await ShardHarness.create();
    const first = one(harness, keyed(make.increment("n", 1n), "order-1"));
    const failing = make.put("n", "x", { condition: { type: "absent" } });
    const failed = one(harness, keyed(failing, "order-2"));
    assert.equal(failed.result.type, "condition_failed");
    harness.run(make.delete("n"));
    await everywhere(harness, (at) => {
      assert.deepEqual(one(at, keyed(make.increment("n", 1n), "order-1")), {
        ...first,
        replayed: true,
      });
      assert.deepEqual(one(at, keyed(failing, "order-2")), { ...failed, replayed: true });
      assert.equal(text(at, "n"), null);
    });
  });

  it("used for another request is refused", async () => {
    const harness = await ShardHarness.create();
    one(harness, keyed(make.increment("n", 1n), "order-1", "one"));
    const { result, replayed } = one(harness, keyed(make.increment("n", 5n), "order-1", "two"));
    assert.equal(result.type, "idempotency_mismatch");
    assert.equal(replayed, false);
    assert.equal(text(harness, "n"), "1");
  });

  it("works together with request ids: a client's retry through another node is applied once", async () => {
    const harness = await ShardHarness.create();
    const envelope = (origin: string): CommandEnvelope => ({
      ...asked(make.increment("n", 1n), 1, { origin }),
      idempotency: { key: "order-1", fingerprint: "f", client: origin },
    });
    const first = one(harness, envelope("n1/1"));
    const second = one(harness, envelope("n2/1"));
    assert.deepEqual(second, { ...first, replayed: true });
    assert.deepEqual(one(harness, envelope("n2/1")), second);
    assert.equal(text(harness, "n"), "1");
  });

  it("applies to one resource: the same key for another resource is another request", async () => {
    const harness = await ShardHarness.create();
    const transaction = (...keys: readonly string[]): Command => ({
      type: "transaction",
      compares: [],
      success: keys.map((key) => make.put(key, "1")),
      failure: [],
    });
    assert.equal(one(harness, keyed(make.increment("a", 1n), "order-1")).replayed, false);
    assert.equal(one(harness, keyed(make.increment("b", 1n), "order-1")).replayed, false);
    assert.equal(one(harness, keyed(transaction("c", "a"), "order-1")).replayed, false);
    assert.equal(one(harness, keyed(transaction("d", "a"), "order-1", "g")).replayed, false);
    const other = one(harness, keyed(transaction("c", "b"), "order-1", "g"));
    assert.equal(other.result.type, "idempotency_mismatch");
    assert.equal(text(harness, "a"), "1");
  });
});

describe("the answer to an idempotency key", () => {
  const keptMs = stateLimits.answersKeptMs;
  /** Lets time pass in steps of a second, and applies the commands that the leader proposes. */
  const lead = async (harness: ShardHarness, ms: number) => {
    for (const endMs = harness.nowMs + ms; harness.nowMs < endMs;) {
      harness.nowMs = Math.min(endMs, harness.nowMs + 1000);
      await harness.runDue();
    }
  };
  const ask = (harness: ShardHarness, key: string, client?: string): CommandOutcome =>
    one(harness, keyed(make.increment("n", 1n), key, "f", client));

  it("is kept for ten minutes, regardless of other clients", async () => {
    const harness = await ShardHarness.create({ limits: { idempotencyKeysMax: 3 } });
    assert.equal(keptMs, 600_000);
    ask(harness, "young");
    for (let other = 0; other < 1000; other++) {
      ask(harness, `other${other}`, "10.0.0.2");
    }
    await lead(harness, keptMs);
    assert.equal(ask(harness, "young").replayed, true);
    await lead(harness, 2 * timePassedMsMax);
    assert.equal(ask(harness, "young").replayed, false);
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
  });

  it("is never removed early, even if two leaders count the same time, or after a pause or a restart", async () => {
    const harness = await ShardHarness.create();
    await lead(harness, 100_000);
    ask(harness, "key");
    for (let round = 0; round < 19; round++) {
      harness.nowMs += timePassedMsMax;
      const mine = harness.machine.dueCommands(10);
      assert.equal(mine.length, 1);
      harness.applyDue([...mine, ...mine]);
      harness.applyDue(mine);
    }
    // The shard has no leader for hours, and does not count this time.
    harness.nowMs += 10 * keptMs;
    await harness.runDue();
    await harness.persist();
    await harness.restart();
    await harness.runDue();
    assert.equal(ask(harness, "key").replayed, true);
    await lead(harness, 3 * timePassedMsMax);
    assert.equal(ask(harness, "key").replayed, false);
  });

  it("leaves no rows behind when it is removed, and stops the shard's clock", async () => {
    const harness = await ShardHarness.create();
    for (let number = 0; number < 700; number++) {
      one(harness, keyed(make.delete("none"), `key${number}`));
    }
    harness.apply(Array.from({ length: 600 }, (_, at) => keyed(make.delete("none"), `more${at}`)));
    await harness.persist();
    const before = (await harness.rows()).length;
    assert.ok(before > 1300);
    await lead(harness, keptMs + 3 * timePassedMsMax);
    await harness.persist();
    // Only the shard's two clocks and its feature level are left.
    assert.equal((await harness.rows()).length, 3);
    await lead(harness, 10 * timePassedMsMax);
    assert.deepEqual(harness.machine.dueCommands(10), []);
  });

  it("fits into three quarters of the space at 1,000 requests per second", async () => {
    const harness = await ShardHarness.create();
    const count = 100;
    const client = "2001:db8:1234:5678::/64";
    for (let number = 0; number < count; number++) {
      const key = `5b1e6a52-8d0c-4a3e-9f0e-2f5f4f3c${1000 + number}`;
      const put = make.put(`customers/17/orders/${number}`, "x".repeat(1000));
      one(harness, keyed(put, key, "0123456789012345678901", client));
    }
    const keptSeconds = (keptMs + 3 * timePassedMsMax) / 1000;
    const bytes = (harness.machine.keptAnswerBytes / count) * 1000 * keptSeconds;
    assert.ok(bytes < 0.75 * stateLimits.answersBytesMax, `${bytes} bytes`);
  });

  it("is limited for each client: one that has too many is refused, and the others are not", async () => {
    const options = { limits: { answersBytesMax: 100_000 } };
    const harness = await ShardHarness.create(options);
    let refused: CommandOutcome | null = null;
    let kept = 0;
    while (refused === null) {
      const outcome = ask(harness, `key${kept}`, "greedy");
      refused = outcome.result.type === "too_many_keys" ? outcome : null;
      kept += refused === null ? 1 : 0;
    }
    assert.ok(kept > 300, `${kept} keys were kept`);
    assert.equal(text(harness, "n"), String(kept));
    assert.ok(refused.result.type === "too_many_keys");
    assert.ok(refused.result.retryAfterMs >= keptMs);
    const check = (at: ShardHarness): void => {
      assert.equal(ask(at, "new", "greedy").result.type, "too_many_keys");
      assert.equal(ask(at, "key0", "greedy").replayed, true);
      assert.equal(ask(at, "key0", "modest").replayed, true);
    };
    await everywhere(harness, check, options);
    for (let number = 0; number < 50; number++) {
      assert.equal(ask(harness, `own${number}`, "modest").result.type, "update");
    }
    await lead(harness, keptMs + 3 * timePassedMsMax);
    assert.equal(ask(harness, "new", "greedy").result.type, "update");
  });

  it("can be acknowledged, which frees its space at once", async () => {
    const harness = await ShardHarness.create({ limits: { answersBytesMax: 10_000 } });
    const acknowledge = (key: string): Command => ({
      type: "acknowledge",
      key: bytes("n"),
      idempotencyKey: key,
    });
    for (let number = 0; number < 200; number++) {
      assert.equal(ask(harness, `key${number}`).result.type, "update");
      assert.equal(harness.run(acknowledge(`key${number}`)).type, "done");
    }
    assert.equal(harness.run(acknowledge("never used")).type, "done");
    // If an idempotency key is used again after its answer was removed, the shard stores a new
    // answer. It keeps the new answer for the full time.
    await lead(harness, keptMs / 2);
    assert.equal(ask(harness, "key0").replayed, false);
    await lead(harness, keptMs / 2 + 3 * timePassedMsMax);
    assert.equal(ask(harness, "key0").replayed, true);
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
  });

  it("is also kept if it is older than the shard's feature level for answers", async () => {
    const harness = await ShardHarness.create();
    const early = keyed(make.increment("n", 1n), "early");
    const first = one(harness, { ...early, level: firstFeatureLevel });
    assert.deepEqual(ask(harness, "early"), { ...first, replayed: true });
    await lead(harness, keptMs + 3 * timePassedMsMax);
    assert.equal(ask(harness, "early").replayed, false);
  });
});

describe("an idempotency key of a shard at the first feature level", () => {
  const early = (command: Command, key: string): CommandEnvelope => ({
    ...keyed(command, key),
    level: firstFeatureLevel,
  });
  it("is removed after a number of newer keys", async () => {
    const harness = await ShardHarness.create({
      limits: { idempotencyKeysMax: 3 },
    });
    const ask = (key: string) => one(harness, early(make.increment("n", 1n), key));
    ["a", "b", "c", "a", "d"].forEach(ask);
    await harness.persist();
    await harness.restart();
    assert.equal(ask("b").replayed, true);
    assert.equal(ask("a").replayed, false);
    assert.equal(ask("b").replayed, false);
    assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
  });

  it("is removed after a number of log entries of any type", async () => {
    const harness = await ShardHarness.create({
      limits: { idempotencyEntriesMax: 10 },
    });
    const ask = () => one(harness, early(make.increment("n", 1n), "key"));
    const noop = new Uint8Array(0);
    ask();
    for (let count = 0; count < 8; count++) {
      harness.applyEntry(noop, "noop");
    }
    assert.equal(ask().replayed, true);
    harness.applyEntry(noop, "noop");
    assert.equal(ask().replayed, false);
  });

  it("leaves no rows behind when it is removed", async () => {
    const harness = await ShardHarness.create({
      limits: { idempotencyEntriesMax: 1 },
    });
    for (let number = 0; number < 5; number++) {
      one(harness, early(make.delete("none"), `key${number}`));
    }
    harness.apply([{ ...plain(make.put("k", "1")), level: firstFeatureLevel }]);
    await harness.persist();
    const fresh = await ShardHarness.create();
    fresh.apply([{ ...plain(make.put("k", "1")), level: firstFeatureLevel }]);
    await fresh.persist();
    assert.equal((await harness.rows()).length, (await fresh.rows()).length + 1);
  });
});

it("Commands without a request id or an idempotency key are applied every time", async () => {
  const harness = await ShardHarness.create();
  const command = plain(make.increment("n", 1n));
  harness.apply([command, command]);
  assert.equal(text(harness, "n"), "2");
});
