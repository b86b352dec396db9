import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { type BackupChange, emptyLedger } from "../../storage/commands/backup-ledger.ts";
import { decodeMetaOutcome } from "../../storage/commands/meta-commands.ts";
import { founding, MetaHarness } from "./meta-harness.ts";

const node = NodeId("n1");
const backup = { node, atMs: 1_800_000_000_000, target: "/b/first", bytes: 2 ** 40, keys: 7 };
const failure = { node, atMs: 5, reason: "the disk is full" };
const claim = (name: string): BackupChange => ({
  type: "claim",
  attempt: { name, node, incarnation: "1", atMs: 1 },
});

async function founded(level: number) {
  const meta = await MetaHarness.create();
  meta.run({ type: "found", map: founding(level) });
  const change = (ifStep: number, change: BackupChange) =>
    meta.apply([{ type: "backup", ifStep, change }]).map(decodeMetaOutcome)[0]?.type;
  return { meta, change };
}

test("only the first claim counts, and the end of a lost claim has no effect", async () => {
  const { meta, change } = await founded(3);
  assert.equal(change(0, claim("a")), "changed");
  assert.equal(change(0, claim("b")), "stale");
  assert.equal(change(1, claim("b")), "stale");
  assert.equal(change(1, { type: "failed", failure }), "changed");
  assert.equal(change(2, claim("b")), "changed");
  assert.equal(change(1, { type: "verified", backup }), "stale");
  assert.equal(meta.machine.backups.running?.name, "b");
  assert.equal(meta.machine.backups.scheduled, null);
  assert.deepEqual(meta.machine.backups.failedNames, ["a"]);
});

test("the ledger survives a restart and a snapshot", async () => {
  const { meta, change } = await founded(3);
  change(0, claim("a"));
  change(1, { type: "failed", failure });
  change(2, claim("b"));
  change(0, { type: "manual", backup });
  change(3, { type: "verified", backup });
  await meta.persist();
  const ledger = { ...emptyLedger, step: 4, scheduled: backup, manual: backup, failure };
  assert.deepEqual(meta.open().backups, { ...ledger, failedNames: ["a"] });
  assert.deepEqual((await meta.copy()).machine.backups, meta.machine.backups);
});

test("below feature level 3, the ledger stays empty", async () => {
  const { meta, change } = await founded(2);
  assert.equal(change(0, claim("a")), "refused");
  assert.equal(meta.machine.backups, emptyLedger);
});

test("claims of segments need level 5, survive a restart, and never go back", async () => {
  const at = (number: number) => ({ chain: 1, number, branch: 1, stamp: `s${number}` });
  const segment = (number: number): BackupChange => {
    return { type: "segment", stored: at(number - 1), next: at(number) };
  };
  assert.equal((await founded(4)).change(0, segment(2)), "refused");
  const { meta, change } = await founded(5);
  [2, 3, 3, 2].forEach((number) => change(0, segment(number)));
  await meta.persist();
  const segments = { stored: at(2), pending: [at(3)] };
  assert.deepEqual(meta.open().backups, { ...emptyLedger, segments });
});
