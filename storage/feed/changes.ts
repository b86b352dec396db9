import type { Revision, ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { ByteReader, type ByteWriter, expectVersion } from "../codec/wire-codec.ts";
import type { ChangeEvent, KeyRecord } from "../commands/key-commands.ts";
import { optionalRecord } from "../commands/record-codec.ts";
import type { RestoredAnswer, RestoredTime } from "../commands/restore-commands.ts";

/** A change in the feed. Each has the whole new state of its name, so the last one suffices. */
export type FeedChange = FeedKey | FeedGroup | FeedVersion | FeedAnswer;

/** A change of a key. A `touch` changes only its time to live, and is no event for watches. */
export interface FeedKey {
  readonly type: "key";
  readonly key: Uint8Array;
  readonly revision: Revision;
  readonly kind: ChangeEvent["kind"] | "touch";
  readonly home: ShardId | null;
  /** The TTL group with which the key expires. */
  readonly group: { readonly name: Uint8Array; readonly ttlMs: number } | null;
  readonly record: KeyRecord | null;
}

/** A renewal or the end of a TTL group. */
export interface FeedGroup {
  readonly type: "group";
  readonly key: Uint8Array;
  readonly revision: Revision;
  /** Null if the group has ended. */
  readonly time: RestoredTime | null;
}

/** A change of a key in a namespace, with the revision of the namespace. */
export interface FeedVersion {
  readonly type: "version";
  readonly key: Uint8Array;
  readonly revision: number;
  readonly createRevision: number;
  /** 0 stands for a deletion. */
  readonly version: number;
  readonly lease: bigint;
  readonly ttlSeconds: number;
  readonly value: Uint8Array;
}

/** A kept answer, or its acknowledgement if `outcome` is empty. */
export interface FeedAnswer extends Omit<RestoredAnswer, "name"> {
  readonly type: "answer";
  /** The name of the answer. */
  readonly key: Uint8Array;
  /**
   * The revision of its command's last change. So no restore has the change without the answer, or
   * the answer without the change.
   */
  readonly revision: Revision;
}

/** The log entry to which a row of the feed belongs. */
export interface FeedPosition {
  readonly position: number;
  /** The revision of the shard after the entry. No change of the row has a higher one. */
  readonly revision: number;
  readonly atMs: number;
}

/** Some changes of one log entry. */
export interface FeedRow extends FeedPosition {
  readonly changes: readonly FeedChange[];
}

const { bytes, optional, revision, struct, text, uint } = field;

const lease = new field.Field<bigint>(
  (writer, id) => writer.string(id === 0n ? "" : id.toString()),
  (reader) => {
    const digits = reader.string();
    return /^(-?\d{1,19})?$/.test(digits) ? BigInt(digits) : field.refuse("malformed", "no lease");
  },
);

/** The binary form of a change. Its value comes last, so that a row can share it with the log. */
export const feedChangeField: field.Field<FeedChange> = field.union<FeedChange>("change", {
  key: {
    code: 1,
    fields: {
      key: bytes,
      revision,
      kind: field.oneOf("kind of change", ["put", "delete", "expire", "touch"] as const),
      home: field.nullable as field.Field<ShardId | null>,
      group: optional(struct({ name: bytes, ttlMs: uint })),
      record: optionalRecord,
    },
  },
  group: {
    code: 2,
    fields: { key: bytes, revision, time: optional(struct({ ttlMs: uint, remainingMs: uint })) },
  },
  version: {
    code: 3,
    fields: {
      ...{ key: bytes, revision: uint, createRevision: uint, version: uint },
      ...{ lease, ttlSeconds: uint, value: bytes },
    },
  },
  answer: {
    code: 4,
    fields: {
      key: bytes,
      revision,
      resource: bytes,
      client: text,
      fingerprint: text,
      outcome: bytes,
    },
  },
});

/** Returns the value that a change has stored, if there is one. */
export function valueOfChange(change: FeedChange): Uint8Array | undefined {
  if (change.type === "answer") {
    return change.outcome;
  }
  return change.type === "version"
    ? change.value
    : change.type === "key"
      ? change.record?.value
      : undefined;
}

const version = 1;

/** Writes version u8, the position, and then one change after the other. */
export function writeFeedRow(writer: ByteWriter, row: FeedRow): void {
  writer.u8(version);
  writer.varuint(row.position);
  writer.varuint(row.revision);
  writer.varuint(row.atMs);
  row.changes.forEach((change) => feedChangeField.write(writer, change));
}

/** Reads only the beginning of a row. */
export function readFeedPosition(reader: ByteReader): FeedPosition {
  expectVersion(reader, version, "a row of the feed");
  return { position: reader.varuint(), revision: reader.varuint(), atMs: reader.varuint() };
}

/** Decodes a row. Keys and values are views of `body`. */
export function decodeFeedRow(body: Uint8Array): FeedRow {
  const reader = new ByteReader(body);
  const place = readFeedPosition(reader);
  const changes: FeedChange[] = [];
  while (reader.remaining > 0) {
    changes.push(feedChangeField.read(reader));
  }
  return { ...place, changes };
}
