import assert from "node:assert/strict";
import { test } from "node:test";
import { Prng } from "../support/prng.ts";
import { checkSerializable, type ListStep, type ListTransaction } from "./serializability.ts";

/** `x+1` appends 1 to x, and `x=12` reads [1, 2]. Without times, all transactions overlap. */
function transaction(name: string, text: string, rest: Partial<ListTransaction> = {}) {
  const steps = text
    .split(" ")
    .map(([key = "", sign, ...list]): ListStep =>
      sign === "+" ? { type: "append", key, element: list.join("") } : { type: "read", key, list },
    );
  return { name, call: 0, return: 100, outcome: "committed", steps, ...rest } as const;
}

function check(lists: Record<string, string>, ...history: ListTransaction[]): string {
  const final = new Map(Object.entries(lists).map(([key, list]) => [key, [...list]]));
  return checkSerializable(history, final).join("; ");
}

test("finds a lost update", () => {
  const both = [transaction("A", "x= x+1"), transaction("B", "x= x+2")];
  assert.equal(
    check({ x: "12" }, ...both),
    "a cycle: A appends to x before B, B reads x without A",
  );
  assert.equal(check({ x: "2" }, ...both), "A has lost its append to x");
});

test("finds write skew", () => {
  assert.equal(
    check({ x: "1", y: "2" }, transaction("A", "x= y= x+1"), transaction("B", "x= y= y+2")),
    "a cycle: A reads y without B, B reads x without A",
  );
});

test("finds a fractured read", () => {
  assert.equal(
    check({ x: "1", y: "2" }, transaction("A", "x+1 y+2"), transaction("B", "x=1 y=")),
    "a cycle: A is seen in x by B, B reads y without A",
  );
});

test("finds a stale read, but accepts the same read while the write runs or has no answer", () => {
  const read = transaction("B", "x=", { call: 6 });
  const after = (rest: Partial<ListTransaction>) =>
    check({ x: "1" }, transaction("A", "x+1", rest), read);
  assert.equal(after({ return: 5 }), "a cycle: A ends before B, B reads x without A");
  assert.equal(after({ return: 7 }), "");
  assert.equal(after({ return: 5, outcome: "unknown" }), "");
});

test("finds a read that sees a later write without an earlier one", () => {
  const writes = [transaction("A", "x+1", { return: 5 }), transaction("B", "y+2", { call: 6 })];
  assert.equal(
    check({ x: "1", y: "2" }, ...writes, transaction("C", "x= y=2")),
    "a cycle: A ends before B, B is seen in y by C, C reads x without A",
  );
});

test("finds transactions that are applied by half, twice, in two orders or despite a refusal", () => {
  const unknown = transaction("A", "x+1 y+2", { outcome: "unknown" });
  assert.equal(check({}, unknown), "");
  assert.equal(check({ x: "1" }, unknown), "A has lost its append to y");
  assert.equal(check({ x: "11", y: "2" }, unknown), "1 was appended to x twice");
  assert.match(check({ x: "13", y: "42" }, unknown, transaction("B", "x+3 y+4")), /^a cycle/);
  const refused = transaction("A", "x+1", { outcome: "refused" });
  assert.equal(check({ x: "1" }, refused), "A was refused, but has changed a list");
  assert.equal(check({ x: "1" }), "nobody has appended 1 to x");
});

test("finds reads of aborted and of intermediate states, and of a wrong own state", () => {
  assert.equal(check({ x: "" }, transaction("A", "x=1")), "A cannot have read x = 1");
  assert.match(
    check({ x: "12" }, transaction("A", "x+1 x+2"), transaction("B", "x=1")),
    /^a cycle/,
  );
  assert.equal(check({ x: "1" }, transaction("A", "x+1 x=")), "A cannot have read x = ");
  assert.equal(check({ x: "1" }, transaction("A", "x=1 x+1")), "A cannot have read x = 1");
});

test("accepts every history that has run in one order", () => {
  for (let seed = 1; seed <= 100; seed++) {
    const random = new Prng(seed);
    const lists = new Map<string, readonly string[]>();
    const history = Array.from({ length: 30 }, (_, at): ListTransaction => {
      const steps = Array.from({ length: random.between(1, 4) }, (_, step): ListStep => {
        const [key, element] = [random.pick(["x", "y", "z"]), `${at}.${step}`];
        const list = lists.get(key) ?? [];
        if (random.chance(0.5)) {
          return { type: "read", key, list };
        }
        lists.set(key, [...list, element]);
        return { type: "append", key, element };
      });
      const times = { call: at - random.between(0, 5), return: at + random.between(0, 5) };
      return { name: `t${at}`, ...times, outcome: random.pick(["committed", "unknown"]), steps };
    });
    assert.deepEqual(checkSerializable(random.sample(history, 30), lists), [], `seed ${seed}`);
  }
});
