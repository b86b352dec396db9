import * as fc from "fast-check";
import { firstFeatureLevel, predates, newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Revision, ShardId } from "../../cluster/types.ts";
import type {
  AppendCommand,
  Command,
  CommandEnvelope,
  CommandOutcome,
  CommandResult,
  Compare,
  Condition,
  DeleteCommand,
  Fence,
  IncrementCommand,
  KeyMetadata,
  KeyRecord,
  PutCommand,
  LockParty,
  TransactionOperation,
  TransactionOperationResult,
  TtlChange,
} from "../../storage/commands/commands.ts";
import type { LockView } from "../../storage/commands/lock-commands.ts";
import type { LiveRecord } from "../../storage/commands/queries.ts";

/* Random values of the types in storage/commands/commands.ts. */

export const bytes = fc.uint8Array({ maxLength: 40 });
const hashed = fc.uint8Array({ minLength: 16, maxLength: 16 });
export const counted = fc.oneof(
  fc.integer({ min: 0, max: 300 }),
  fc.maxSafeNat().map((n) => Math.min(n, Number.MAX_SAFE_INTEGER - 2)),
);
export const revision: fc.Arbitrary<Revision> = counted.map((n) => Revision(Math.min(n, 2 ** 52)));
const text = fc.string({ unit: "grapheme", maxLength: 60 });
const contentType = fc.oneof(fc.constantFrom("", "text/plain", "application/json"), text);

const condition: fc.Arbitrary<Condition | null> = fc.oneof(
  fc.constant(null),
  fc.constant<Condition>({ type: "absent" }),
  fc.constant<Condition>({ type: "present" }),
  fc.record({
    type: fc.constantFrom("revision_in" as const, "revision_not_in" as const),
    revisions: fc.array(revision, { maxLength: 4 }),
  }),
);
const fence: fc.Arbitrary<Fence | null> = fc.option(fc.record({ lock: bytes, token: revision }));
/** A time to live. The largest numbers have another meaning in the format. */
const duration = fc.integer({ min: 0, max: 2 ** 40 });
const ttlMs: fc.Arbitrary<TtlChange> = fc.oneof(
  fc.constantFrom("keep" as const, null),
  duration,
  fc.record({ initialMs: duration }),
  fc.record({ group: bytes }),
);

const jobState = fc.record(
  {
    attempts: counted,
    error: text,
    delayMs: counted,
    deadLetter: fc.option(bytes),
    atMs: counted,
    isSuspect: fc.constant(true as const),
  },
  { requiredKeys: ["attempts", "error", "delayMs", "deadLetter"] },
);

const put: fc.Arbitrary<PutCommand> = fc.record({
  type: fc.constant("put"),
  key: bytes,
  value: bytes,
  contentType,
  ttlMs,
  condition,
  fence,
  wantPrevious: fc.boolean(),
});

const remove: fc.Arbitrary<DeleteCommand> = fc.record({
  type: fc.constant("delete"),
  key: bytes,
  condition,
  fence,
  wantPrevious: fc.boolean(),
});

const increment: fc.Arbitrary<IncrementCommand> = fc.record({
  type: fc.constant("increment"),
  key: bytes,
  by: fc.bigInt(),
  ttlMs,
  condition,
  fence,
});
const append: fc.Arbitrary<AppendCommand> = fc.record({
  type: fc.constant("append"),
  key: bytes,
  value: bytes,
  valueBytesMax: counted,
  contentType,
  ttlMs,
  condition,
  fence,
});

const touch = fc.record(
  {
    type: fc.constant("touch" as const),
    key: bytes,
    ttlMs: fc.option(duration),
    condition,
    fence,
    wantRecord: fc.constant(true as const),
  },
  { requiredKeys: ["type", "key", "ttlMs", "condition", "fence"] },
);

const operation: fc.Arbitrary<TransactionOperation> = fc.oneof(
  fc.record({ type: fc.constant("get" as const), key: bytes }),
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
  "at_most" as const,
  "at_least" as const,
);
const compare: fc.Arbitrary<Compare> = fc.oneof(
  fc.record({
    key: bytes,
    target: fc.constant("number" as const),
    operator,
    operand: fc.bigInt(),
  }),
  fc.record({ key: bytes, target: fc.constant("value" as const), operator, operand: bytes }),
  fc.record({
    key: bytes,
    target: fc.constantFrom(
      "version" as const,
      "create_revision" as const,
      "mod_revision" as const,
      "exists" as const,
    ),
    operator,
    operand: counted,
  }),
);

const deadline = {
  kind: fc.constantFrom(
    "key" as const,
    "lock_holder" as const,
    "lock_waiter" as const,
    "group" as const,
    "delay" as const,
  ),
  key: bytes,
  owner: text,
  deadlineRevision: revision,
};

const metadataFields = {
  contentType,
  createRevision: revision,
  modRevision: revision,
  version: counted,
  ttlMs: fc.option(counted),
};
const metadata: fc.Arbitrary<KeyMetadata> = fc.record(metadataFields);
const record: fc.Arbitrary<KeyRecord> = fc.oneof(
  fc.record({ ...metadataFields, value: bytes }),
  fc.record({ ...metadataFields, value: bytes, expiresInMs: counted }),
);
const touched = { type: fc.constant("touch" as const), revision, ttlMs: fc.option(counted) };
const updated = {
  type: fc.constant("update" as const),
  created: fc.boolean(),
  version: counted,
  value: bytes,
};
export const liveRecord: fc.Arbitrary<LiveRecord> = fc.record({
  ...metadataFields,
  value: bytes,
  expiresInMs: fc.option(counted),
});
const party: fc.Arbitrary<LockParty> = fc.record({
  owner: text,
  value: bytes,
  ttlMs: counted,
  token: revision,
});
export const lock: fc.Arbitrary<LockView> = fc.record({
  holder: fc.option(party),
  waiters: fc.array(party, { maxLength: 3 }),
});

const operationResult: fc.Arbitrary<TransactionOperationResult> = fc.oneof(
  fc.record({ type: fc.constant("get" as const), record: fc.option(record) }),
  fc.record({
    type: fc.constant("put" as const),
    created: fc.boolean(),
    version: counted,
    previous: fc.option(record),
  }),
  fc.record({
    type: fc.constant("delete" as const),
    deleted: fc.boolean(),
    previous: fc.option(record),
  }),
  fc.constant({ type: "delete", deleted: false, previous: null, rewritten: true } as const),
  fc.record(updated),
  fc.record({ ...updated, expiresInMs: counted }),
  fc.record(touched),
  fc.record({ ...touched, record }),
  fc.constant({ type: "not_found" } as const),
);

const refusal = fc.oneof(
  fc.record({ type: fc.constant("condition_failed" as const), current: fc.option(metadata) }),
  fc.record({ type: fc.constant("value_too_large" as const), bytesMax: counted }),
  fc.record({ type: fc.constant("lock_lost" as const), holder: fc.option(party) }),
  fc.record({ type: fc.constantFrom("no_group", "group_full", "expires_first", "not_a_number") }),
);

export const transaction = fc.record({
  type: fc.constant("transaction" as const),
  compares: fc.array(compare, { maxLength: 4 }),
  success: fc.array(operation, { maxLength: 4 }),
  failure: fc.array(operation, { maxLength: 4 }),
});
const shard = fc.nat(300).map(ShardId);
const attempt = fc.record({ id: text, stamp: revision, home: shard });
export const few = <T>(item: fc.Arbitrary<T>) => fc.array(item, { maxLength: 3 });
const results = few(operationResult);
const trial = fc.record({
  refusal: fc.option(fc.record({ at: counted, result: refusal })),
  results,
  bytes: counted,
});
export const verdict = fc.record({
  revision,
  holds: few(fc.option(fc.boolean())),
  success: trial,
  failure: trial,
});
const commit = fc.option(fc.record({ succeeded: fc.boolean(), revision }));
const places = few(fc.record({ part: fc.nat(3), answers: fc.boolean() }));
const head = { attempt, part: transaction, waits: fc.boolean() };
const steps: readonly fc.Arbitrary<Command>[] = [
  fc.record({ type: fc.constant("txn_prepare"), ...head, patienceMs: counted }),
  fc.record({
    type: fc.constant("txn_decide"),
    ...head,
    resource: bytes,
    layout: fc.record({
      compares: few(fc.nat(3)),
      success: places,
      failure: places,
      isSingle: fc.boolean(),
    }),
    others: few(fc.record({ shard, verdict })),
    isAbridged: fc.boolean(),
  }),
  fc.record({ type: fc.constant("txn_finish"), id: text, commit }),
  fc.record({ type: fc.constant("txn_inquire"), attempt }),
  fc.record({ type: fc.constant("txn_forget"), ids: few(text) }),
];
const stepResults: readonly fc.Arbitrary<CommandResult>[] = [
  fc.record({ type: fc.constant("prepared"), verdict }),
  fc.record({ type: fc.constant("decided"), succeeded: fc.boolean(), revision, results }),
  fc.record({ type: fc.constant("inquired"), commit }),
  fc.record({ type: fc.constant("too_late"), horizon: revision }),
  fc.record({ type: fc.constant("too_many_transactions") }),
  fc.record({ type: fc.constant("key_locked"), home: shard }),
];

export const anyPayload = fc.record({
  floor: fc.maxSafeNat().map(Revision),
  commands: fc.array(fc.uint8Array({ maxLength: 200 }), { maxLength: 10 }),
  stamp: fc.option(
    fc.record({ atMs: counted, archived: counted, keepMs: counted, bytesMax: counted }),
    { nil: undefined },
  ),
  time: fc.option(fc.record({ lifeMs: counted, delayMs: counted }), { nil: undefined }),
});

/** Any command, including commands whose combination of fields makes no sense. */
export const anyCommand: fc.Arbitrary<Command> = fc.oneof(
  put,
  remove,
  increment,
  append,
  fc.record({
    type: fc.constant("batch" as const),
    writes: fc.array(
      fc.record({
        command: fc.oneof(put, remove, increment, append),
        idempotency: fc.option(fc.record({ key: text, fingerprint: text, client: text })),
      }),
      { maxLength: 4 },
    ),
  }),
  fc.record({
    type: fc.constant("restore_stage" as const),
    attempt: fc.nat(),
    stage: fc.constantFrom("closed" as const, "loading" as const, "open" as const),
    revision,
  }),
  fc.record({ type: fc.constant("revision_close" as const), revision }),
  fc.record({ type: fc.constant("horizon" as const), lifeMs: counted }),
  fc.record({
    type: fc.constant("write_gate" as const),
    number: fc.nat(),
    isClosed: fc.boolean(),
    standbyId: fc.string(),
  }),
  fc.record({
    type: fc.constant("restore_locks" as const),
    attempt: fc.nat(),
    stamp: fc.string(),
    locks: fc.array(
      fc.record({
        name: bytes,
        owner: fc.string(),
        value: bytes,
        token: revision,
        ttlMs: fc.nat(),
        remainingMs: fc.nat(),
        isClaim: fc.boolean(),
        terms: fc.option(
          fc.record({
            policy: fc.option(fc.record({ backoffMs: fc.nat(), limit: fc.constant(null) })),
            lane: fc.option(fc.string()),
            isPostponed: fc.boolean(),
            isRewritten: fc.boolean(),
          }),
        ),
      }),
    ),
  }),
  fc.record({
    type: fc.constant("restore_drop" as const),
    attempt: fc.nat(),
    keys: fc.array(bytes),
    groups: fc.array(bytes),
  }),
  fc.record({
    type: fc.constant("restore_discard" as const),
    attempt: fc.nat(),
    keys: fc.array(bytes),
  }),
  fc.record({
    type: fc.constant("restore_load" as const),
    attempt: fc.option(fc.nat()),
    overwrites: fc.boolean(),
    groups: fc.array(fc.record({ name: bytes, ttlMs: duration, remainingMs: duration })),
    answers: fc.array(
      fc.record({ name: hashed, resource: bytes, client: text, fingerprint: text, outcome: bytes }),
    ),
    keys: fc.array(
      fc.record({
        key: bytes,
        value: bytes,
        contentType: text,
        version: fc.nat(),
        time: fc.option(fc.record({ ttlMs: duration, remainingMs: duration })),
        group: fc.option(bytes),
      }),
    ),
  }),
  touch,
  transaction,
  ...steps,
  fc.record({
    type: fc.constant("lock_acquire" as const),
    lock: bytes,
    owner: text,
    value: bytes,
    ttlMs: counted,
    wait: fc.boolean(),
    token: fc.option(revision),
    served: fc.option(fc.record({ by: text, forMs: counted })),
  }),
  fc.record({
    type: fc.constant("lock_keep_alive" as const),
    lock: bytes,
    owner: text,
    token: revision,
    ttlMs: counted,
  }),
  fc.record({
    type: fc.constant("lock_release" as const),
    lock: bytes,
    owner: text,
    token: fc.option(revision),
  }),
  fc.record({ type: fc.constant("group_keep" as const), group: bytes, ttlMs: counted }),
  fc.record({ type: fc.constant("group_renew" as const), group: bytes, ttlMs: counted }),
  fc.record({ type: fc.constant("group_end" as const), group: bytes }),
  fc.record({
    type: fc.constant("take" as const),
    key: bytes,
    owner: text,
    ttlMs: counted,
  }),
  fc.record({
    type: fc.constant("take" as const),
    key: bytes,
    owner: text,
    ttlMs: counted,
    policy: fc.record({
      backoffMs: counted,
      limit: fc.option(fc.record({ attempts: counted, deadLetter: bytes })),
    }),
  }),
  fc.record({ type: fc.constant("fail" as const), key: bytes, token: revision, error: text }),
  fc.record({
    type: fc.constant("take" as const),
    key: bytes,
    owner: text,
    ttlMs: counted,
    policy: fc.option(fc.record({ backoffMs: counted, limit: fc.constant(null) }), {
      nil: undefined,
    }),
    lane: text,
  }),
  fc.record({
    type: fc.constant("fail" as const),
    key: bytes,
    token: revision,
    error: text,
    plan: fc.record({
      isFinal: fc.boolean(),
      start: fc.option(
        fc.record({ delayMs: counted, atMs: fc.nat() }, { requiredKeys: ["delayMs"] }),
      ),
      lifeMs: fc.option(fc.nat()),
    }),
  }),
  put.map((command) => ({ ...command, keepsDelay: true as const })),
  fc
    .tuple(put, counted)
    .map(([command, expiresAtMs]) => ({ ...command, keepsDelay: true as const, expiresAtMs })),
  fc.tuple(put, jobState).map(([command, job]) => ({ ...command, job })),
  fc.record({
    type: fc.constant("acknowledge" as const),
    key: bytes,
    idempotencyKey: text,
  }),
  fc.record({
    type: fc.constant("keep_choice" as const),
    prefix: bytes,
    choice: fc.option(fc.array(bytes, { maxLength: 3 })),
  }),
  fc.record({ type: fc.constant("revive" as const) }),
  fc.record({
    type: fc.constant("time_passed" as const),
    clockMs: counted,
    elapsedMs: counted,
  }),
  fc.record({ type: fc.constant("expire" as const), ...deadline }),
  fc.record({
    type: fc.constant("expiry_clock" as const),
    fromMs: counted,
    toMs: counted,
    remaining: fc.array(fc.record({ ...deadline, remainingMs: counted }), { maxLength: 4 }),
  }),
  fc.record({
    type: fc.constant("ttl_checkpoint" as const),
    remaining: fc.array(fc.record({ ...deadline, remainingMs: counted }), { maxLength: 4 }),
  }),
);

export const anyEnvelope: fc.Arbitrary<CommandEnvelope> = fc
  .record({
    level: fc.integer({ min: firstFeatureLevel, max: newestFeatureLevel }),
    request: fc.option(fc.record({ origin: text, sequence: counted, ackedBelow: counted })),
    idempotency: fc.option(fc.record({ key: text, fingerprint: text, client: text })),
    command: anyCommand,
  })
  .map((envelope) => {
    const { level, idempotency } = envelope;
    return !predates(level, "kept_answers") || idempotency === null
      ? envelope
      : { ...envelope, idempotency: { ...idempotency, client: "" } };
  });

const result: fc.Arbitrary<CommandResult> = fc.oneof(
  fc.record({
    type: fc.constant("put" as const),
    created: fc.boolean(),
    revision,
    version: counted,
    previous: fc.option(record),
  }),
  fc.record({
    type: fc.constant("delete" as const),
    deleted: fc.boolean(),
    revision,
    previous: fc.option(record),
  }),
  fc.record({ ...updated, revision }),
  fc.record({ ...updated, revision, expiresInMs: counted }),
  fc.record(touched),
  fc.record({ ...touched, record }),
  fc.record({
    type: fc.constant("transaction" as const),
    succeeded: fc.boolean(),
    revision,
    results: fc.array(operationResult, { maxLength: 4 }),
  }),
  fc.record({ type: fc.constant("group_kept" as const), created: fc.boolean(), ttlMs: counted }),
  fc.record({
    type: fc.constant("taken" as const),
    token: revision,
    ttlMs: counted,
    record: fc.option(record),
  }),
  fc.record({ type: fc.constant("take_apart" as const), isLast: fc.boolean() }),
  fc.record({ type: fc.constant("failed" as const), job: jobState, createRevision: revision }),
  fc.record({ type: fc.constant("lock_held" as const), token: revision, ttlMs: counted }),
  fc.record({ type: fc.constant("lock_queued" as const), position: counted, holder: party }),
  fc.record({ type: fc.constant("lock_busy" as const), holder: party, waiters: counted }),
  refusal,
  ...stepResults,
  fc.record({ type: fc.constant("too_many_keys" as const), retryAfterMs: counted }),
  fc.record({
    type: fc.constant("choice" as const),
    choice: fc.option(fc.array(bytes, { maxLength: 3 })),
  }),
  fc.record({
    type: fc.constantFrom(
      "lock_released" as const,
      "take_missed" as const,
      "no_dead_letter" as const,
      "not_found" as const,
      "idempotency_mismatch" as const,
      "stale_request" as const,
      "answer_not_kept" as const,
      "done" as const,
    ),
  }),
);

export const anyOutcome: fc.Arbitrary<CommandOutcome> = fc.record({
  result,
  revision,
  replayed: fc.boolean(),
  isAbridged: fc.boolean(),
});
