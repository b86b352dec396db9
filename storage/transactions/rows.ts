import type { FeatureLevel } from "../../cluster/feature-level.ts";
import { Revision, type ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { decodeWith, encodeWith } from "../codec/wire-codec.ts";
import type { TransactionCommand } from "../commands/commands.ts";
import { shardIdField } from "../commands/reconfiguration-codec.ts";
import { transactionFields } from "../commands/key-descriptions.ts";
import { readFeatureLevel } from "../commands/record-codec.ts";
import {
  type TransactionAttempt,
  attemptField,
  type CommitDecision,
  commitField,
} from "../commands/transaction-commands.ts";
import { deadlineFields, type ExpireCommand } from "../commands/time-commands.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { KeyLock } from "./key-locks.ts";

/** A part that a shard has prepared and not finished. */
export interface PreparedPart {
  readonly attempt: TransactionAttempt;
  readonly patienceMs: number;
  /** The revision that preparing it has taken. */
  readonly revision: Revision;
  readonly locks: readonly KeyLock[];
  /** The encoded part; see `partOf`. It keeps no log entry in memory. */
  readonly bytes: Uint8Array;
  /** The level at which it was prepared, if its shard has risen since. Needs `prepared_rules`. */
  readonly level?: FeatureLevel;
}

/** A decision to commit that some shards may not have carried out. */
export interface StoredDecision {
  readonly id: string;
  readonly commit: CommitDecision;
  /** The shards of the other parts. */
  readonly shards: readonly ShardId[];
}

/** An expiration that waits until its name is no longer locked. */
export type PostponedExpiration = Omit<ExpireCommand, "type">;

/** The content of the table `transactionLedger`. */
export interface LedgerRow {
  /** Attempts with a lower stamp and without a decision are aborted. */
  readonly horizon: Revision;
  /** The keys of the table `preparedParts`. */
  readonly prepared: readonly string[];
  readonly decisions: readonly StoredDecision[];
  readonly overdue: readonly PostponedExpiration[];
}

const { bool, bytes, list, revision, struct, text, uint, versioned } = field;

const name = new field.Field<string>(
  (writer, value) => writer.bytes(Buffer.from(value, "latin1")),
  (reader) => Buffer.from(reader.bytes()).toString("latin1"),
);

const plainPart = versioned(
  "a prepared part",
  1,
  struct<Omit<PreparedPart, "level">>({
    attempt: attemptField,
    patienceMs: uint,
    revision,
    locks: list(struct<KeyLock>({ name, changes: bool })),
    bytes,
  }),
);

/** Announces a level in front of the version. */
const levelMark = 2;

/** The binary form of a row of the table `preparedParts`. */
export const partField: field.Field<PreparedPart> = new field.Field<PreparedPart>(
  (writer, part) => {
    if (part.level !== undefined) {
      writer.u8(levelMark);
      writer.varuint(part.level);
    }
    plainPart.write(writer, part);
  },
  (reader) => {
    const level = reader.skips(levelMark) && { level: readFeatureLevel(reader) };
    return { ...plainPart.read(reader), ...level };
  },
);

/** The binary form of a decision. */
export const decisionField: field.Field<StoredDecision> = struct<StoredDecision>({
  id: text,
  commit: commitField,
  shards: list(shardIdField),
});

/** The binary form of the row of the table `transactionLedger`. */
export const ledgerField: field.Field<LedgerRow> = versioned(
  "the ledger of transactions",
  1,
  struct<LedgerRow>({
    horizon: revision,
    prepared: list(text),
    decisions: list(decisionField),
    overdue: list(struct<PostponedExpiration>(deadlineFields)),
  }),
);

/** Encodes a part for `PreparedPart.bytes`. */
export function bytesOfPart(part: TransactionCommand): Uint8Array {
  return encodeWith(transactionFields.write, part);
}

/** Returns the comparisons and operations of a prepared part. */
export function partOf({ bytes: encoded }: PreparedPart): TransactionCommand {
  return decodeWith(transactionFields.read, encoded);
}

/** Returns whether a part was prepared again after its shard had carried out the commit. */
export function isLateCopy(part: PreparedPart, commit: CommitDecision): boolean {
  return part.revision >= commit.revision;
}

/** Reads the ledger and the prepared parts of a state. */
export function readLedger(
  state: Pick<StateStore, "get">,
): Omit<LedgerRow, "prepared"> & { readonly prepared: readonly PreparedPart[] } {
  const body = state.get(stateTable.transactionLedger, soleRow);
  if (body === null) {
    return { horizon: Revision(0), prepared: [], decisions: [], overdue: [] };
  }
  const row = decodeWith(ledgerField.read, body);
  const prepared = row.prepared.map((id) => {
    const part = state.get(stateTable.preparedParts, Buffer.from(id));
    return decodeWith(partField.read, part ?? field.refuse("malformed", `no row for ${id}`));
  });
  return { ...row, prepared };
}
