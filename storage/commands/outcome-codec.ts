import { unreachable } from "../../cluster/assert.ts";
import type { AppliedResult } from "../../cluster/multiraft/interfaces/state-machine.ts";
import * as field from "../codec/fields.ts";
import { Field } from "../codec/fields.ts";
import {
  CodecError,
  decodeWith,
  encodeWith,
  expectVersion,
  type ByteReader,
  type ByteWriter,
} from "../codec/wire-codec.ts";
import { arcResultForms } from "./arc-commands.ts";
import { choiceResultForms } from "./choice-command.ts";
import type {
  CommandOutcome,
  CommandResult,
  KeyRecord,
  Result,
  TransactionOperationResult,
} from "./commands.ts";
import { lockResultForms } from "./lock-commands.ts";
import {
  isSpared,
  operationResults,
  optionalRecord,
  refusalForms,
  sparedFields,
  touchedForm,
  updateForm,
} from "./record-codec.ts";
import { restoreResultForms } from "./restore-commands.ts";
import { stepResultForms } from "./transaction-commands.ts";

const { bool, revision, uint } = field;

/*
 * outcome := version u8, marks u8, revision, result type u8, fields
 *
 * Marks: 1 replayed, 2 abridged.
 *
 * Shards store outcomes for retries, so never reuse the number of a type.
 */
const version = 1;
const replayedMark = 1;
const abridgedMark = 2;

/* The most frequent results are written out, because that is faster; see README.md. */

const putResult = new Field<Result<"put">>(
  (writer, result) => {
    writer.bool(result.created);
    writer.varuint(result.revision);
    writer.varuint(result.version);
    optionalRecord.write(writer, result.previous);
  },
  (reader) => ({
    type: "put",
    created: reader.bool(),
    revision: revision.read(reader),
    version: reader.varuint(),
    previous: optionalRecord.read(reader),
  }),
);

const deleteResult = new Field<Result<"delete">>(
  (writer, result) => {
    writer.bool(result.deleted);
    writer.varuint(result.revision);
    optionalRecord.write(writer, result.previous);
  },
  (reader) => ({
    type: "delete",
    deleted: reader.bool(),
    revision: revision.read(reader),
    previous: optionalRecord.read(reader),
  }),
);

const results: Field<CommandResult> = field.union<CommandResult>("result", {
  put: { code: 1, fields: putResult },
  delete: {
    code: 2,
    fields: deleteResult,
    later: { code: 83, isNeeded: isSpared, fields: { ...sparedFields, revision } },
  },
  update: updateForm<Result<"update">>([3, 93], {
    created: bool,
    revision,
    version: uint,
    value: field.bytes,
  }),
  touch: touchedForm([4, 94]),
  transaction: {
    code: 5,
    fields: { succeeded: bool, revision, results: operationResults },
  },
  not_found: { code: 11, fields: {} },
  idempotency_mismatch: { code: 15, fields: {} },
  stale_request: { code: 16, fields: {} },
  answer_not_kept: { code: 17, fields: {} },
  done: { code: 18, fields: {} },
  too_many_keys: { code: 19, fields: { retryAfterMs: uint } },
  group_kept: { code: 22, fields: { created: bool, ttlMs: uint } },
  batch: { code: 25, fields: { outcomes: field.list(new Field(writeOutcome, readOutcome)) } },
  ...refusalForms,
  ...stepResultForms,
  ...arcResultForms,
  ...lockResultForms,
  ...choiceResultForms,
  ...restoreResultForms,
});

/**
 * The outcome of a command that this process has applied. It is encoded at most once, and only if
 * another node has asked for it or a shard keeps it for retries.
 */
export class AppliedOutcome implements AppliedResult {
  readonly outcome: CommandOutcome;
  #encoded: Uint8Array | null = null;

  constructor(outcome: CommandOutcome) {
    this.outcome = outcome;
  }

  encode(): Uint8Array {
    this.#encoded ??= encodeOutcome(this.outcome);
    return this.#encoded;
  }
}

/** Returns the outcome of a command that a shard on this node or on another node has applied. */
export function outcomeOf(result: AppliedResult): CommandOutcome {
  return result instanceof AppliedOutcome ? result.outcome : decodeOutcome(result.encode());
}

/** Encodes the outcome of one command. */
export function encodeOutcome(outcome: CommandOutcome): Uint8Array {
  return encodeWith(writeOutcome, outcome);
}

/** Decodes a result. Byte fields are views of `bytes`. Throws CodecError if it is malformed. */
export function decodeOutcome(bytes: Uint8Array): CommandOutcome {
  return decodeWith(readOutcome, bytes);
}

/** Returns a kept outcome as the answer to a retry. */
export function asReplayed(kept: Uint8Array): AppliedOutcome {
  return new AppliedOutcome({ ...decodeOutcome(kept), replayed: true });
}

/**
 * Returns the form of an outcome that is kept for retries. An outcome of more than `bytesMax` is
 * kept without its records, or is replaced by `answer_not_kept`. In a batch, the limit applies to
 * the outcome of each write.
 */
export function asKept(
  applied: AppliedOutcome,
  bytesMax: number,
  mayAbridge: boolean,
): AppliedOutcome {
  const { outcome } = applied;
  if (applied.encode().length <= bytesMax) {
    return applied;
  }
  if (outcome.result.type === "batch") {
    const outcomes = outcome.result.outcomes.map(
      (each) => asKept(new AppliedOutcome(each), bytesMax, mayAbridge).outcome,
    );
    return new AppliedOutcome({ ...outcome, result: { type: "batch", outcomes } });
  }
  const abridged = mayAbridge ? new AppliedOutcome(asAbridged(outcome)) : applied;
  return abridged.encode().length <= bytesMax
    ? abridged
    : new AppliedOutcome({ ...outcome, result: { type: "answer_not_kept" } });
}

/** Returns an outcome without the records that the command read. */
export function asAbridged(outcome: CommandOutcome): CommandOutcome {
  return { ...outcome, result: withoutRecords(outcome.result), isAbridged: true };
}

function withoutRecords(result: CommandResult): CommandResult {
  switch (result.type) {
    case "put":
    case "delete":
      return { ...result, previous: null };
    case "touch":
      return withoutTouched(result);
    case "taken":
      return { ...result, record: null };
    case "arcs":
      return { ...result, rows: null };
    case "transaction":
    case "decided":
      return { ...result, results: result.results.map(withoutRecord) };
    default:
      return result;
  }
}

/** Returns the result of an operation without the record that it read. */
export function withoutRecord(result: TransactionOperationResult): TransactionOperationResult {
  switch (result.type) {
    case "get":
      return { ...result, record: null };
    case "put":
    case "delete":
      return { ...result, previous: null };
    case "touch":
      return withoutTouched(result);
    case "update":
    case "not_found":
      return result;
    default:
      return unreachable(result);
  }
}

function withoutTouched({ record: _, ...result }: Result<"touch">): Result<"touch"> {
  return result;
}

/** Returns the record that a command or an operation has read, if its result has one. */
export function recordIn(result: CommandResult | TransactionOperationResult): KeyRecord | null {
  if (result.type === "get" || result.type === "touch") {
    return result.record ?? null;
  }
  return "previous" in result ? result.previous : null;
}

function writeOutcome(writer: ByteWriter, outcome: CommandOutcome): void {
  writer.u8(version);
  writer.u8((outcome.replayed ? replayedMark : 0) + (outcome.isAbridged ? abridgedMark : 0));
  writer.varuint(outcome.revision);
  results.write(writer, outcome.result);
}

function readOutcome(reader: ByteReader): CommandOutcome {
  expectVersion(reader, version, "an outcome");
  const marks = reader.u8();
  if (marks > replayedMark + abridgedMark) {
    throw new CodecError("malformed", `an outcome has unknown marks: ${marks}`);
  }
  return {
    replayed: (marks & replayedMark) !== 0,
    isAbridged: (marks & abridgedMark) !== 0,
    revision: revision.read(reader),
    result: results.read(reader),
  };
}
