import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import * as fc from "fast-check";
import { Revision, ShardId } from "../../cluster/types.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { sealBytes, sealRecord } from "../../storage/disk/checksum.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../storage/commands/command-codec.ts";
import type { Command, CommandEnvelope } from "../../storage/commands/commands.ts";
import type { DatabasePair } from "../../storage/disk/database.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { readIdentity, writeIdentity } from "../../storage/directory/identity-file.ts";
import { prefixRange, recordKind, statePrefixBytes } from "../../storage/disk/keys.ts";
import type { Query } from "../../storage/commands/queries.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import { Prng } from "../support/prng.ts";
import { MovingShards, nameThat } from "../storage/moving-shards.ts";
import { anyArcEnvelope } from "./arc-arbitraries.ts";
import { anyLargeEnvelope } from "./large-arbitraries.ts";
import { anyEnvelope } from "../support/arbitraries.ts";
import { envelope as usualEnvelope } from "../support/random-commands.ts";
import { seed } from "../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { mutate } from "./mutate.ts";
import { recomputeDigest } from "../support/rows.ts";

const runs = Number(process.env["FUZZ_RUNS"] ?? 3000);

function assertTyped(error: unknown, what: Uint8Array): void {
  const isTyped = error instanceof CodecError || error instanceof StoreFailure;
  const text = error instanceof Error ? error.stack : String(error);
  assert.ok(isTyped, `${Buffer.from(what).toString("hex")}: ${text}`);
}

function readable(encoded: Uint8Array): CommandEnvelope | null {
  try {
    return decodeCommandEnvelope(encoded);
  } catch (error) {
    assertTyped(error, encoded);
    return null;
  }
}

// If a command can be decoded but not applied, every replica of its shard stops, and stops again
// after each restart.
test(`Every command that can be read can be applied and written (SEED=${seed})`, async () => {
  const random = new Prng(seed);
  const any = fc.oneof(anyEnvelope, usualEnvelope, anyLargeEnvelope);
  const samples = (await fc.sample(any, { numRuns: runs / 3, seed })).map(encodeCommandEnvelope);
  const harness = await ShardHarness.create();
  let applied = 0;
  for (const sample of samples) {
    for (const encoded of [sample, mutate(sample, random.pick(samples), random)]) {
      const envelope = readable(encoded);
      if (envelope !== null) {
        applied += 1;
        applyOrTell(harness, envelope, encoded);
      }
    }
    if (random.chance(0.05)) {
      harness.nowMs += random.between(0, 10_000);
      await harness.runDue();
      await harness.persist();
    }
  }
  await harness.persist();
  const { digest } = harness.machine;
  await harness.restart();
  assert.equal(harness.machine.digest, digest);
  assert.equal(await recomputeDigest(harness.machine), digest);
  assert.ok(applied > samples.length, `${applied} were applied`);
});

test(`Every step of an arc move that can be read can be applied at any stage (SEED=${seed})`, async () => {
  const random = new Prng(seed);
  const odd = (await fc.sample(anyArcEnvelope, { numRuns: 50, seed })).map(encodeCommandEnvelope);
  const usual = await fc.sample(usualEnvelope, { numRuns: 200, seed });
  const name = nameThat(true, (at) => `{t${at}}`);
  const rows: readonly CommandEnvelope[] = [
    plain({ type: "group_keep", group: bytes(name), ttlMs: 5000 }),
    plain(make.put(`${name}a`, "v", { ttlMs: { group: bytes(name) } })),
    plain(make.acquire(name, "a")),
    {
      ...plain(make.put(name, "v", { ttlMs: 5000 })),
      idempotency: { key: "i", fingerprint: "f", client: "c" },
    },
  ];
  const real = await MovingShards.create();
  real.donor.apply(rows);
  await real.run();
  for (let round = 0; round < runs / 100; round++) {
    const { donor, taker } = await MovingShards.create();
    donor.apply(rows);
    for (const { command, shard } of real.sent) {
      const harness = shard === real.donor ? donor : taker;
      const step = encodeCommandEnvelope(plain(command));
      const changed = random.pick([mutate(step, random.pick(odd), random), random.pick(odd)]);
      for (const encoded of [changed, step, encodeCommandEnvelope(random.pick(usual))]) {
        const envelope = readable(encoded);
        if (envelope !== null) {
          applyOrTell(harness, envelope, encoded);
        }
      }
    }
    for (const harness of [donor, taker]) {
      await harness.persist();
      const { digest } = harness.machine;
      await harness.restart();
      assert.equal(await recomputeDigest(harness.machine), digest);
    }
  }
});

test("A command that would use up the revisions of its shard cannot be read", () => {
  const stamp = Revision(Number.MAX_SAFE_INTEGER - 2);
  const command = { type: "txn_inquire", attempt: { id: "a", stamp, home: ShardId(1) } } as const;
  const encoded = encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command });
  assert.equal(readable(encoded), null);
});

test("A restore cannot be read if the name of a kept answer is not a whole hash", () => {
  const loadOf = (length: number) => {
    const texts = { client: "c", fingerprint: "f" };
    const answer = {
      name: new Uint8Array(length),
      resource: bytes("a"),
      outcome: bytes(""),
      ...texts,
    };
    const records = { groups: [], answers: [answer], keys: [] };
    const command = { type: "restore_load", attempt: null, overwrites: false, ...records } as const;
    return readable(encodeCommandEnvelope(plain(command)));
  };
  assert.notEqual(loadOf(16), null);
  assert.equal(loadOf(15), null);
});

/** The ids of prepared parts whose verdict does not allow both branches. */
const doubtful = new Set<string>();

/**
 * Makes a step of a transaction obey the verdicts. Only a faulty coordinator would commit a refused
 * branch, and a replica then stops on purpose.
 */
function obedient(command: Command): Command {
  if (command.type === "txn_finish" && doubtful.has(command.id)) {
    return { ...command, commit: null };
  }
  if (command.type !== "txn_decide") {
    return command;
  }
  const { part, layout } = command;
  const own = { part: 0, answers: true };
  const compares = [...part.compares.map(() => 0), ...layout.compares];
  const success = [...part.success.map(() => own), ...layout.success];
  const failure = [...part.failure.map(() => own), ...layout.failure];
  return { ...command, layout: { ...layout, compares, success, failure } };
}

function applyOrTell(harness: ShardHarness, envelope: CommandEnvelope, encoded: Uint8Array): void {
  try {
    const command = obedient(envelope.command);
    const result = harness.apply([{ ...envelope, command }])[0]?.result;
    if (command.type === "txn_prepare" && result?.type === "prepared") {
      const { holds, success, failure } = result.verdict;
      if (holds.some((each) => each !== true) || (success.refusal ?? failure.refusal) !== null) {
        doubtful.add(command.attempt.id);
      }
    }
  } catch (error) {
    const text = error instanceof Error ? error.stack : String(error);
    assert.fail(`${Buffer.from(encoded).toString("hex")} cannot be applied: ${text}`);
  }
}

/** Returns a shard with rows in every table. */
async function fullShard(): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  for (const envelope of await fc.sample(usualEnvelope, { numRuns: 60, seed })) {
    harness.apply([envelope]);
  }
  for (const key of ["a", "b"]) {
    harness.apply([plain(make.put(key, "17", { ttlMs: 5000 }))]);
  }
  await harness.persist();
  return harness;
}

const queries: readonly Query[] = [
  { type: "get", key: bytes("a") },
  { type: "get_many", keys: ["a", "b", "c"].map(bytes), bytesMax: 10_000 },
  {
    type: "scan",
    start: bytes(""),
    end: null,
    limit: 100,
    bytesMax: 10_000,
    keysOnly: false,
  },
  { type: "lock", lock: bytes("l1") },
  { type: "locks", prefix: bytes(""), start: null, limit: 10 },
];

test(`A state with a corrupt row is opened and read, or refused (SEED=${seed})`, async () => {
  const random = new Prng(seed);
  const harness = await fullShard();
  const { database } = harness;
  const range = prefixRange(Uint8Array.of(recordKind.state));
  const rows: readonly DatabasePair[] = await database.iterate(range).next(1000);
  assert.ok(rows.length > 10);
  const put = async (key: Uint8Array, record: Uint8Array): Promise<void> => {
    const batch = database.batch();
    batch.put(key, record);
    await batch.write(true);
  };
  let refusals = 0;
  for (let run = 0; run < runs / 10; run++) {
    const [key, record] = random.pick(rows);
    const [, other] = random.pick(rows);
    const body = mutate(record.subarray(0, -sealBytes), other, random);
    await put(key, sealRecord(key, body, statePrefixBytes));
    try {
      await harness.restart();
      for (const query of queries) {
        await harness.machine.query(query);
      }
    } catch (error) {
      assertTyped(error, body);
      refusals += 1;
    }
    await put(key, record);
  }
  assert.ok(refusals > runs / 200, `${refusals} were refused`);
  await harness.restart();
});

test(`A snapshot with changed bytes is refused (SEED=${seed})`, async () => {
  const random = new Prng(seed);
  const harness = await fullShard();
  const reader = harness.machine.snapshot();
  const chunks: Uint8Array[] = [];
  for await (const chunk of reader.chunks(1000)) {
    chunks.push(chunk);
  }
  const sent = Buffer.concat(chunks);
  await reader.close();
  const target = await ShardHarness.create();
  for (let run = 0; run < runs / 10; run++) {
    const received = mutate(sent, sent, random);
    const writer = target.machine.receiveSnapshot();
    const size = random.pick([7, 100, sent.length]);
    try {
      for (let at = 0; at < received.length; at += size) {
        await writer.write(received.subarray(at, at + size));
      }
      await writer.finish();
      assert.ok(received.equals(sent), `accepted ${received.toString("hex")}`);
    } catch (error) {
      assert.ok(error instanceof StoreFailure && error.code === "bad_snapshot", String(error));
      await writer.abort();
    }
  }
});

test(`An identity file with changed bytes is refused (SEED=${seed})`, async (context) => {
  const random = new Prng(seed);
  const directory = await temporaryDirectory(context);
  const identity = {
    isComplete: true,
    nodeId: NodeId("n1"),
    instanceId: "i1",
    clusterId: "c1",
    founders: new Map([[NodeId("n1"), "i1"]]),
    incarnation: 3,
    accepted: { attempt: 2, map: Buffer.from("{}") },
    featureLevel: newestFeatureLevel,
    admittedEpoch: 5,
  };
  await writeIdentity(directory, identity);
  const path = join(directory, "flotilla.json");
  const written = await readFile(path);
  for (let run = 0; run < runs / 10; run++) {
    const changed = mutate(written, written, random);
    await writeFile(path, changed);
    try {
      // Changes of the white space between fields do not matter. All other changes must lead to an
      // error.
      assert.deepEqual(await readIdentity(directory), identity, changed.toString());
    } catch (error) {
      assertTyped(error, changed);
    }
  }
});
