import { assert } from "../../cluster/assert.ts";
import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import type { ByteReader, ByteWriter } from "../codec/wire-codec.ts";
import {
  always,
  changed,
  type CommandDescription,
  type CommandDescriptions,
  empty,
  type LeaderView,
  type RequiredPermission,
  need,
  never,
  none,
  nothing,
  observed,
  plain,
  type RowSizes,
  type NameUse,
} from "./description.ts";
import {
  type Compare,
  type Condition,
  type DeleteCommand,
  type Fence,
  isGroup,
  type KeyCommand,
  numberDigitsMax,
  type PutCommand,
  type SingleCommand,
  type TouchCommand,
  type TransactionCommand,
  type TransactionOperation,
  type TtlChange,
} from "./key-commands.ts";
import { contentTypeField } from "../codec/content-types.ts";
import { readManifest, withManifest, writeManifest } from "./large-manifest.ts";
import { isDelayed, readJobState, withJob, writeJobState } from "./job-state.ts";

/* The binary forms and the rows of the commands in key-commands.ts. */

const { bytes, list, text, uint } = field;

/**
 * Written instead of a time to live when the name of a TTL group follows. Every time to live is
 * smaller than this number.
 */
const groupMark = Number.MAX_SAFE_INTEGER;

/**
 * If a time to live applies only to new keys, it is written with this number added. Every other
 * time to live is smaller than this number, so a reader can distinguish them.
 */
const initialOffset = 2 ** 45;

function writeTtl(writer: ByteWriter, ttl: TtlChange): void {
  if (ttl === null || ttl === "keep") {
    return writer.varuint(ttl === null ? 0 : 1);
  }
  if (typeof ttl === "number") {
    return writer.varuint(ttl + 2);
  }
  if ("initialMs" in ttl) {
    return writer.varuint(ttl.initialMs + initialOffset);
  }
  writer.varuint(groupMark);
  writer.bytes(ttl.group);
}

function readTtl(reader: ByteReader): TtlChange {
  const code = reader.varuint();
  if (code === groupMark) {
    return { group: reader.bytes() };
  }
  if (code >= initialOffset) {
    return { initialMs: code - initialOffset };
  }
  return code === 0 ? null : code === 1 ? "keep" : code - 2;
}

const revisions = list(field.revision);
const conditions = field.union<Condition>(
  "condition",
  {
    absent: { code: 1, fields: {} },
    present: { code: 2, fields: {} },
    revision_in: { code: 3, fields: { revisions } },
    revision_not_in: { code: 4, fields: { revisions } },
  },
  "malformed",
);

/** The code 0 stands for no condition. */
const condition = new Field<Condition | null>(
  (writer, value) => (value === null ? writer.u8(0) : conditions.write(writer, value)),
  (reader) => (reader.skipsZero() ? null : conditions.read(reader)),
);
const fence = field.optional(field.struct<Fence>({ lock: bytes, token: field.revision }));
const ttlMs = new Field(writeTtl, readTtl);

const integerPattern = new RegExp(`^-?[0-9]{1,${numberDigitsMax}}$`);

/** An integer of up to `numberDigitsMax` digits, as decimal text. */
const integer = new Field<bigint>(
  (writer, value) => {
    const text = value.toString();
    assert(integerPattern.test(text), "increment by more digits than the edge allows");
    writer.string(text);
  },
  (reader) => {
    const text = reader.string();
    return integerPattern.test(text)
      ? BigInt(text)
      : field.refuse("malformed", "not a decimal integer");
  },
);

/** Announces `keepsDelay` and `expiresAtMs` before a job state, a manifest or a content type. */
const keptDelayMark = 0xfd;

/* The most frequent commands are written out, because that is faster; see README.md. */

const put = new Field<PutCommand>(
  (writer, command) => {
    writer.bytes(command.key);
    writer.bytes(command.value);
    if (command.keepsDelay) {
      writer.u8(keptDelayMark);
      field.nullable.write(writer, command.expiresAtMs ?? null);
    }
    writeJobState(writer, command);
    writeManifest(writer, command);
    contentTypeField.write(writer, command.contentType);
    writer.bool(command.wantPrevious);
    writeTtl(writer, command.ttlMs);
    condition.write(writer, command.condition);
    fence.write(writer, command.fence);
  },
  (reader) => {
    const key = reader.bytes();
    const value = reader.bytes();
    const keepsDelay = reader.skips(keptDelayMark);
    const expiresAtMs = keepsDelay ? field.nullable.read(reader) : null;
    const command = withJob(
      readJobState(reader),
      withManifest<PutCommand>(readManifest(reader), {
        type: "put",
        key,
        value,
        contentType: contentTypeField.read(reader),
        wantPrevious: reader.bool(),
        ttlMs: readTtl(reader),
        condition: condition.read(reader),
        fence: fence.read(reader),
      }),
    );
    return keepsDelay
      ? { ...command, keepsDelay, ...(expiresAtMs !== null && { expiresAtMs }) }
      : command;
  },
);

const deletion = new Field<DeleteCommand>(
  (writer, command) => {
    writer.bytes(command.key);
    writer.bool(command.wantPrevious);
    condition.write(writer, command.condition);
    fence.write(writer, command.fence);
  },
  (reader) => ({
    type: "delete",
    key: reader.bytes(),
    wantPrevious: reader.bool(),
    condition: condition.read(reader),
    fence: fence.read(reader),
  }),
);

const touchTtl = field.checked(ttlMs, (ttl) =>
  ttl === null || typeof ttl === "number"
    ? ttl
    : field.refuse("malformed", "a touch sets a time to live"),
);
const touchFields = { key: bytes, ttlMs: touchTtl, condition, fence };

/** The forms of operations. A write has the same form as a command and in a transaction. */
const operationForms: field.Forms<TransactionOperation> = {
  get: { code: 0, fields: { key: bytes } },
  put: { code: 1, fields: put },
  delete: { code: 2, fields: deletion },
  increment: { code: 3, fields: { key: bytes, by: integer, ttlMs, condition, fence } },
  append: {
    code: 4,
    fields: {
      key: bytes,
      value: bytes,
      valueBytesMax: uint,
      contentType: contentTypeField,
      ttlMs,
      condition,
      fence,
    },
  },
  touch: {
    code: 5,
    fields: touchFields as field.Fields<Omit<TouchCommand, "type">>,
    later: {
      code: 93,
      isNeeded: ({ wantRecord }) => wantRecord === true,
      fields: { ...touchFields, wantRecord: field.implied<true | undefined>(true) },
    },
  },
};

const targets = field.oneOf<Compare["target"]>("comparison", [
  "value",
  "version",
  "create_revision",
  "mod_revision",
  "exists",
  "number",
]);
const operators = field.oneOf<Compare["operator"]>("comparison", [
  "equal",
  "not_equal",
  "less",
  "greater",
  "at_most",
  "at_least",
]);

function writeCompare(writer: ByteWriter, compare: Compare): void {
  writer.bytes(compare.key);
  targets.write(writer, compare.target);
  operators.write(writer, compare.operator);
  switch (compare.target) {
    case "value":
      return writer.bytes(compare.operand);
    case "number":
      return integer.write(writer, compare.operand);
    default:
      return writer.varuint(compare.operand);
  }
}

function readCompare(reader: ByteReader): Compare {
  const key = reader.bytes();
  const target = targets.read(reader);
  const operator = operators.read(reader);
  switch (target) {
    case "value":
      return { key, target, operator, operand: reader.bytes() };
    case "number":
      return { key, target, operator, operand: integer.read(reader) };
    default:
      return { key, target, operator, operand: reader.varuint() };
  }
}

const branch = list(field.union<TransactionOperation>("operation", operationForms, "malformed"));

const compares = list(new Field(writeCompare, readCompare));

/** The fields of a transaction. */
export const transactionFields: Field<TransactionCommand> = new Field(
  (writer, command) => {
    compares.write(writer, command.compares);
    branch.write(writer, command.success);
    branch.write(writer, command.failure);
  },
  (reader) => ({
    type: "transaction",
    compares: compares.read(reader),
    success: branch.read(reader),
    failure: branch.read(reader),
  }),
);

/** Common to the commands that change one key. */
const onKey = {
  targets: ({ key }: KeyWrite) => [key],
  fences: ({ fence }: KeyWrite): readonly Fence[] => (fence === null ? empty : [fence]),
  joins: ({ ttlMs = null }: KeyWrite): readonly Uint8Array[] =>
    isGroup(ttlMs) ? [ttlMs.group] : empty,
  hasResource: true,
  deadline: ({ key, ttlMs = null }: KeyWrite, shard: LeaderView) =>
    isOwnTtl(ttlMs) && !shard.hasDeadline("key", key) ? "key" : null,
  uses: ({ key, fence, ttlMs = null }: KeyWrite): readonly NameUse[] => [
    ...(key.length === 0 ? empty : [changed(key)]),
    ...(fence === null ? empty : [observed(fence.lock)]),
    ...(isGroup(ttlMs) ? [observed(ttlMs.group)] : empty),
  ],
  reads: (command: Parameters<RowSizes["ofOperations"]>[0][number], sizes: RowSizes) =>
    sizes.ofOperations([command], true),
} as const;

/** The rows of the commands on one key. */
export const singleDescriptions: CommandDescriptions<SingleCommand> = {
  put: {
    ...onKey,
    ...operationForms.put,
    grows: always,
    deadline: (command, shard) =>
      isDelayed(command) && !shard.hasDeadline("delay", command.key)
        ? "key"
        : onKey.deadline(command, shard),
    needs: (command) => needsOfWrite(command, command.wantPrevious),
  },
  delete: {
    ...onKey,
    ...operationForms.delete,
    grows: never,
    // No key is empty, so such a deletion changes nothing. It only carries the fence of a
    // transaction that writes nothing.
    needs: (command) =>
      command.key.length === 0 ? empty : needsOfWrite(command, command.wantPrevious),
  },
  increment: {
    ...onKey,
    ...operationForms.increment,
    grows: always,
    // The answer contains the new value, which reveals the old value.
    needs: (command) => needsOfWrite(command, true),
  },
  append: {
    ...onKey,
    ...operationForms.append,
    grows: always,
    needs: (command) => needsOfWrite(command, false),
  },
  touch: {
    ...onKey,
    ...operationForms.touch,
    grows: never,
    deadline: (command, shard) =>
      onKey.deadline(command, shard) !== null && shard.hasKey(command.key) ? "key" : null,
    needs: (command) => needsOfWrite(command, command.wantRecord === true),
  },
  acknowledge: {
    ...plain,
    code: 13,
    fields: { key: bytes, idempotencyKey: text },
    targets: ({ key }) => [key],
    grows: never,
    deadline: nothing,
    reads: () => 0,
    uses: none,
    // Idempotency keys are separate for each user, so a user can only remove its own answers.
    needs: none,
  },
};

/** Returns the row of a command on one key. */
export function rowOf<Type extends SingleCommand["type"]>(command: {
  readonly type: Type;
}): CommandDescription<Extract<SingleCommand, { type: Type }>> {
  return singleDescriptions[command.type];
}

const transaction: CommandDescription<TransactionCommand> = {
  code: 6,
  fields: transactionFields,
  targets: ({ compares, success, failure }) =>
    [...compares, ...success, ...failure].map(({ key }) => key),
  fences: (command) => writesOf(command).flatMap(onKey.fences),
  joins: (command) => writesOf(command).flatMap(onKey.joins),
  hasResource: true,
  grows: (command, shard) => writesOf(command).some((each) => rowOf(each).grows(each, shard)),
  deadline: (command, shard) =>
    writesOf(command).some((each) => rowOf(each).deadline(each, shard) !== null) ? "key" : null,
  uses: ({ compares, success, failure }) => [
    ...compares.map(({ key }) => observed(key)),
    ...[...success, ...failure].flatMap((each) =>
      each.type === "get" ? observed(each.key) : onKey.uses(each),
    ),
  ],
  reads: ({ compares, success, failure }, sizes) =>
    compares.reduce((sum, { key }) => sum + sizes.ofKey(key), 0) +
    Math.max(sizes.ofOperations(success), sizes.ofOperations(failure)),
  needs: ({ compares, success, failure }) => [
    ...compares.map(({ key }) => need("read", key)),
    ...[...success, ...failure].flatMap((each) =>
      each.type === "get" ? need("read", each.key) : rowOf(each).needs(each),
    ),
  ],
};

const onGroup = {
  ...plain,
  hasResource: true,
  targets: ({ group }: { readonly group: Uint8Array }) => [group],
  needs: ({ group }: { readonly group: Uint8Array }) => [need("write", group)],
} as const;

/** The rows of the commands on keys and TTL groups. */
export const keyDescriptions: CommandDescriptions<KeyCommand> = {
  ...singleDescriptions,
  transaction,
  group_keep: {
    ...onGroup,
    code: 16,
    uses: ({ group }, shard) => (shard.hasGroup(group) ? empty : [changed(group)]),
    fields: { group: bytes, ttlMs: uint },
    grows: ({ group }, shard) => shard !== null && !shard.hasGroup(group),
    deadline: ({ group }, shard) => (shard.hasDeadline("group", group) ? null : "group"),
    reads: ({ group }, sizes) => sizes.ofGroup(group),
  },
  group_renew: {
    ...onGroup,
    code: 91,
    uses: none,
    fields: { group: bytes, ttlMs: uint },
    grows: never,
    deadline: nothing,
    reads: ({ group }, sizes) => sizes.ofGroup(group),
  },
  group_end: {
    ...onGroup,
    code: 17,
    uses: ({ group }) => [changed(group)],
    fields: { group: bytes },
    grows: never,
    deadline: nothing,
    reads: ({ group }, sizes) => sizes.ofEnd("group", group),
  },
};

/** The fields that all changes of one key have in common. */
type KeyWrite = Pick<DeleteCommand, "key" | "condition" | "fence"> & {
  readonly ttlMs?: TtlChange;
};

function needsOfWrite(
  { key, condition, ttlMs = null }: KeyWrite,
  reveals: boolean,
): RequiredPermission[] {
  const needs = [need("write", key)];
  if (reveals || condition !== null) {
    needs.push(need("read", key));
  }
  if (isGroup(ttlMs)) {
    // Otherwise a client could fill the TTL groups of others.
    needs.push(need("write", ttlMs.group));
  }
  return needs;
}

function writesOf(command: TransactionCommand): Exclude<TransactionOperation, { type: "get" }>[] {
  return [...command.success, ...command.failure].filter((each) => each.type !== "get");
}

function isOwnTtl(ttl: TtlChange): boolean {
  return ttl !== null && ttl !== "keep" && !isGroup(ttl);
}
