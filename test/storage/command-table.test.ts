import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import { keysOf, resourceOf } from "../../storage/commands/command-table.ts";
import type {
  Command,
  PutCommand,
  TransactionCommand,
  TtlChange,
} from "../../storage/commands/commands.ts";

const name = (text: string) => Buffer.from(text);
const namesOf = (command: Command) => keysOf(command).map((key) => Buffer.from(key).toString());
const fence = { lock: name("lock"), token: Revision(1) };
const unguarded = { condition: null, fence: null, wantPrevious: false };

function put(key: string, ttlMs: TtlChange = null): PutCommand {
  return { type: "put", key: name(key), value: name("v"), contentType: "", ttlMs, ...unguarded };
}

function transaction(parts: Partial<TransactionCommand>): TransactionCommand {
  return { type: "transaction", compares: [], success: [], failure: [], ...parts };
}

test("the keys of a write are its key, its TTL group and the lock of its fence", () => {
  assert.deepEqual(namesOf(put("k")), ["k"]);
  assert.deepEqual(namesOf({ ...put("k", { group: name("g") }), fence }), ["k", "g", "lock"]);
});

test("the keys of a transaction come from its comparisons and both branches", () => {
  const command = transaction({
    compares: [{ key: name("c"), target: "exists", operator: "equal", operand: 1 }],
    success: [{ type: "get", key: name("s") }],
    failure: [{ ...put("f", { group: name("g") }), fence }],
  });
  assert.deepEqual(namesOf(command), ["c", "s", "f", "g", "lock"]);
  assert.deepEqual(resourceOf(command), name("c"));
});

test("the empty key that carries a fence decides no shard, but stays the resource", () => {
  const carrier = { type: "delete", key: name(""), ...unguarded, fence } as const;
  const command = transaction({ success: [carrier], failure: [put("k")] });
  assert.deepEqual(namesOf(command), ["k", "lock"]);
  assert.equal(resourceOf(command).length, 0);
});
