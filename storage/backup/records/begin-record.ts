import type { FeatureLevel } from "../../../cluster/feature-level.ts";
import type { Revision } from "../../../cluster/types.ts";
import * as field from "../../codec/fields.ts";

/** Says which moment of which cluster the stream shows. */
export interface BeginRecord {
  readonly type: "begin";
  readonly backupId: string;
  readonly clusterId: string;
  /** Wall-clock time of the moment, in milliseconds since 1970. */
  readonly takenAtMs: number;
  readonly featureLevel: FeatureLevel;
  /** The highest revision of all shards. No fencing token given out until then is higher. */
  readonly revision: Revision;
  /**
   * The revision with which the cluster's last whole restore or promotion has ended, or 0 if it had
   * none. Absent in segments, and in the backups of release 0.5.0.
   */
  readonly restoredRevision?: Revision;
  /** The meta shard, then all shards that own keys. */
  readonly shards: readonly ShardCut[];
}

/** The state of one shard at the moment of a backup. */
export interface ShardCut {
  readonly shard: number;
  readonly appliedIndex: number;
  readonly revision: Revision;
  /** The digest of all rows, as 16 hex digits. It includes the rows that a backup leaves out. */
  readonly digest: string;
}

const { list, revision, struct, text, uint } = field;

/** The binary form of a `ShardCut`. */
export const shardCutField: field.Field<ShardCut> = struct({
  shard: uint,
  appliedIndex: uint,
  revision,
  digest: text,
});

const storedField = struct<Omit<BeginRecord, "type" | "restoredRevision">>({
  backupId: text,
  clusterId: text,
  takenAtMs: uint,
  featureLevel: uint,
  revision,
  shards: list(shardCutField),
});

/** An extra entry of `shards` that carries `restoredRevision`. Earlier releases ignore shard 0. */
const restoredEntry = { shard: 0, appliedIndex: 0, digest: "restored" };

/** The binary form of a `BeginRecord`. */
export const beginField: field.Field<BeginRecord> = new field.Field<BeginRecord>(
  (writer, { restoredRevision, ...begin }) => {
    const extra =
      restoredRevision === undefined ? [] : [{ ...restoredEntry, revision: restoredRevision }];
    storedField.write(writer, { ...begin, shards: [...begin.shards, ...extra] });
  },
  (reader) => {
    const begin = { type: "begin", ...storedField.read(reader) } as const;
    const last = begin.shards.at(-1);
    return last?.digest === restoredEntry.digest
      ? { ...begin, restoredRevision: last.revision, shards: begin.shards.slice(0, -1) }
      : begin;
  },
);
