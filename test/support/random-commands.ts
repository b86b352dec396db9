import * as fc from "fast-check";
import { firstFeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import type {
  Command,
  CommandEnvelope,
  Compare,
  Condition,
  Fence,
  TransactionOperation,
} from "../../storage/commands/commands.ts";
import { bytes } from "./shard-harness.ts";

/*
 * Random commands that use few different keys, locks, owners and small numbers. So the commands
 * affect each other: some conditions hold and others fail, some values are numbers, and some
 * requests are repeated.
 */

const key = fc.constantFrom("a", "b", "c", "d/1", "d/2").map(bytes);
const value = fc.constantFrom("", "1", "-17", "9007199254740993", "text").map(bytes);
const lock = fc.constantFrom("l1", "l2").map(bytes);
const owner = fc.constantFrom("x", "y", "z");
const revision = fc.integer({ min: 1, max: 40 }).map(Revision);
const group = fc.constantFrom("g1", "g2").map(bytes);
const ttlMs = fc.oneof(
  { weight: 6, arbitrary: fc.constantFrom(null, null, null, "keep" as const, 1000, 5000) },
  { weight: 1, arbitrary: fc.record({ initialMs: fc.constant(2000) }) },
  { weight: 1, arbitrary: fc.record({ group }) },
);

const condition: fc.Arbitrary<Condition | null> = fc.oneof(
  { weight: 5, arbitrary: fc.constant(null) },
  { weight: 1, arbitrary: fc.constant<Condition>({ type: "absent" }) },
  { weight: 1, arbitrary: fc.constant<Condition>({ type: "present" }) },
  {
    weight: 2,
    arbitrary: fc.record({
      type: fc.constantFrom("revision_in" as const, "revision_not_in" as const),
      revisions: fc.array(revision, { maxLength: 6 }),
    }),
  },
);
const fence: fc.Arbitrary<Fence | null> = fc.option(
  fc.record({ lock: fc.oneof(lock, key), token: revision }),
  { freq: 10 },
);
const wantPrevious = fc.boolean();

const put = fc.record({
  type: fc.constant("put" as const),
  key,
  value,
  contentType: fc.constantFrom("", "text/plain"),
  ttlMs,
  condition,
  fence,
  wantPrevious,
});
const remove = fc.record({
  type: fc.constant("delete" as const),
  key,
  condition,
  fence,
  wantPrevious,
});
const increment = fc.record({
  type: fc.constant("increment" as const),
  key,
  by: fc.bigInt({ min: -(10n ** 20n), max: 10n ** 20n }),
  ttlMs,
  condition,
  fence,
});
const append = fc.record({
  type: fc.constant("append" as const),
  key,
  value,
  valueBytesMax: fc.constantFrom(10, 1000),
  contentType: fc.constantFrom("", "text/plain"),
  ttlMs,
  condition,
  fence,
});
const touch = fc.record({
  type: fc.constant("touch" as const),
  key,
  ttlMs: fc.constantFrom(null, 1000),
  condition,
  fence,
});

const operation: fc.Arbitrary<TransactionOperation> = fc.oneof(
  fc.record({ type: fc.constant("get" as const), key }),
  put,
  remove,
  increment,
  append,
  touch,
);
const operator = fc.constantFrom(
  "equal" as const,
  "not_equal" as const,
  "less" as const,
  "greater" as const,
);
const compare: fc.Arbitrary<Compare> = fc.oneof(
  fc.record({
    key,
    target: fc.constant("number" as const),
    operator,
    operand: fc.constantFrom(-17n, 0n, 1n, 9007199254740992n),
  }),
  fc.record({ key, target: fc.constant("value" as const), operator, operand: value }),
  fc.record({
    key,
    target: fc.constantFrom(
      "version" as const,
      "create_revision" as const,
      "mod_revision" as const,
      "exists" as const,
    ),
    operator,
    operand: fc.integer({ min: 0, max: 5 }),
  }),
);
const branch = fc.array(operation, { maxLength: 3 });

/** Commands that take keys from a queue, and commands that give them back. */
const queueCommand: fc.Arbitrary<Command> = fc.oneof(
  fc.record({
    type: fc.constant("take" as const),
    key,
    owner,
    ttlMs: fc.constantFrom(1000, 5000),
  }),
  fc.record({
    type: fc.constant("lock_release" as const),
    lock: key,
    owner,
    token: fc.option(revision),
  }),
);

const groupCommand: fc.Arbitrary<Command> = fc.oneof(
  {
    weight: 3,
    arbitrary: fc.record({
      type: fc.constant("group_keep" as const),
      group,
      ttlMs: fc.constantFrom(1000, 5000),
    }),
  },
  { weight: 1, arbitrary: fc.record({ type: fc.constant("group_end" as const), group }) },
);

/**
 * Random commands that only affect keys and claims of keys. The simple model in the tests supports
 * no other locks.
 */
export const keyCommand: fc.Arbitrary<Command> = fc.oneof(
  { weight: 3, arbitrary: queueCommand },
  { weight: 2, arbitrary: groupCommand },
  { weight: 4, arbitrary: put },
  { weight: 2, arbitrary: remove },
  { weight: 2, arbitrary: increment },
  { weight: 2, arbitrary: append },
  { weight: 1, arbitrary: touch },
  {
    weight: 3,
    arbitrary: fc.record({
      type: fc.constant("transaction" as const),
      compares: fc.array(compare, { maxLength: 2 }),
      success: branch,
      failure: branch,
    }),
  },
);

const lockCommand: fc.Arbitrary<Command> = fc.oneof(
  fc.record({
    type: fc.constant("lock_acquire" as const),
    lock,
    owner,
    value,
    ttlMs: fc.constantFrom(1000, 5000),
    wait: fc.boolean(),
    token: fc.option(revision),
    served: fc.option(fc.record({ by: fc.constantFrom("n1", "n2"), forMs: fc.constant(3000) })),
  }),
  fc.record({
    type: fc.constant("lock_keep_alive" as const),
    lock,
    owner,
    token: revision,
    ttlMs: fc.constant(5000),
  }),
  fc.record({
    type: fc.constant("lock_release" as const),
    lock,
    owner,
    token: fc.option(revision),
  }),
);

const deadline = {
  kind: fc.constantFrom(
    "key" as const,
    "lock_holder" as const,
    "lock_waiter" as const,
    "group" as const,
  ),
  key: fc.oneof(key, lock, group),
  owner: fc.oneof(owner, fc.constant("")),
  deadlineRevision: revision,
};
const timeCommand: fc.Arbitrary<Command> = fc.oneof(
  fc.record({
    type: fc.constant("time_passed" as const),
    clockMs: fc.constantFrom(0, 30_000, 60_000, 90_000),
    elapsedMs: fc.constantFrom(0, 30_000, 700_000),
  }),
  fc.record({
    type: fc.constant("acknowledge" as const),
    key,
    idempotencyKey: fc.constantFrom("i1", "i2", "i3", "i4", "i5"),
  }),
  fc.record({ type: fc.constant("expire" as const), ...deadline }),
  fc.record({ type: fc.constant("horizon" as const), lifeMs: fc.constantFrom(1500, 10 ** 6) }),
  fc.record({
    type: fc.constant("ttl_checkpoint" as const),
    remaining: fc.array(
      fc.record({ ...deadline, remainingMs: fc.integer({ min: 0, max: 6000 }) }),
      { maxLength: 5 },
    ),
  }),
);

/** Random commands of clients and leaders. Some are sent more than once. */
export const envelope: fc.Arbitrary<CommandEnvelope> = fc.record({
  level: fc.oneof(
    { weight: 9, arbitrary: fc.constant(firstFeatureLevel) },
    { weight: 1, arbitrary: fc.integer({ min: firstFeatureLevel, max: newestFeatureLevel }) },
  ),
  request: fc.option(
    fc.record({
      origin: fc.constantFrom("n1/1", "n2/1", "n3/1", "n4/1"),
      sequence: fc.integer({ min: 0, max: 30 }),
      ackedBelow: fc.integer({ min: 0, max: 10 }),
    }),
  ),
  idempotency: fc.option(
    fc.record({
      key: fc.constantFrom("i1", "i2", "i3", "i4", "i5"),
      fingerprint: fc.constantFrom("f1", "f1", "f1", "f2"),
      client: fc.constantFrom("c1", "c2"),
    }),
    { freq: 4 },
  ),
  command: fc.oneof(
    { weight: 6, arbitrary: keyCommand },
    { weight: 2, arbitrary: lockCommand },
    { weight: 1, arbitrary: timeCommand },
  ),
});
