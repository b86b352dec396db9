import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { ShardId } from "../../../cluster/types.ts";
import { countFields } from "../../../storage/backup/records/counts.ts";
import {
  type NamedSettings,
  settingsFields,
} from "../../../storage/backup/records/namespace-records.ts";
import { type ShardCut, shardCutField } from "../../../storage/backup/records/begin-record.ts";
import { uploadFields } from "../../../storage/backup/records/records.ts";
import type { RecordBlock } from "../../../storage/backup/shards/shard-records.ts";
import * as field from "../../../storage/codec/fields.ts";
import { type StoredDecision, decisionField } from "../../../storage/transactions/rows.ts";

/** A namespace that belongs in a backup. */
export interface IncludedNamespace extends NamedSettings {
  readonly shard: ShardId;
}

/** Returns the namespaces of a map that belong in a backup. */
export function openNamespacesOf(map: ClusterMap | null): readonly IncludedNamespace[] {
  return (map?.shards ?? []).flatMap(({ id: shard, namespace }) => {
    if (namespace?.isOpen !== true) {
      return [];
    }
    const { name, quotaBytes, historyMs } = namespace;
    return { shard, name, quotaBytes, historyMs };
  });
}

/** A request from a backup's coordinator to a holder. `id` names one attempt to make a cut. */
export type BackupRequest = { readonly id: string } & (
  | /** Hold back the writes of these shards for at most `holdMs`, and freeze their states. */
    {
      readonly type: "hold";
      readonly shards: readonly ShardId[];
      readonly holdMs: number;
      /** The namespaces of the whole cluster, as the coordinator knows them. */
      readonly namespaces: readonly IncludedNamespace[];
    }
  /** Let the writes continue, and confirm that the frozen states were current until now. */
  | { readonly type: "confirm" }
  /** Send the decisions in the frozen state of this home shard. */
  | { readonly type: "decisions"; readonly shard: ShardId }
  /**
   * Send the block with this number, counted from 0 in each shard. Can be repeated. The request for
   * block 0 has the decisions that concern the shard.
   */
  | {
      readonly type: "pull";
      readonly shard: ShardId;
      readonly block: number;
      readonly decisions: readonly StoredDecision[];
    }
  /** Send a chunk of a large value from the frozen state of this shard. */
  | { readonly type: "chunk"; readonly shard: ShardId; readonly chunkKey: Uint8Array }
  /** Keep the frozen states for some more time. */
  | { readonly type: "keep" }
  | { readonly type: "close" }
);

/**
 * Reasons why a holder cannot do what was asked. The position is part of the format: only append.
 * - `not_leader`: the holder does not lead the shard, or has not led it all the time.
 * - `late`: the hold has ended too early.
 * - `busy`: the holder serves too many other backups.
 * - `forgotten`: the holder has no frozen states for this attempt, for example after a restart.
 * - `other_namespaces`: the meta shard has other namespaces than the coordinator knows.
 */
const refusalReasons = [
  "not_leader",
  "late",
  "busy",
  "forgotten",
  "disk_full",
  "unreadable",
  "restoring",
  "other_namespaces",
] as const;

/** The answer of a holder that cannot do what was asked. */
export interface HolderRefusal {
  readonly type: "refused";
  readonly reason: (typeof refusalReasons)[number];
  readonly shard: ShardId | null;
}

/** The answer to a `BackupRequest`. */
export type BackupAnswer =
  | { readonly type: "ok" }
  /** `homes` are the home shards of the prepared parts in the frozen states. */
  | {
      readonly type: "held";
      readonly cuts: readonly ShardCut[];
      readonly homes: readonly ShardId[];
      /** The last arc move of each shard, in the order of the request. */
      readonly lastMoves: readonly number[];
    }
  | { readonly type: "decided"; readonly decisions: readonly StoredDecision[] }
  /** Null: the shard has no more records. If it has chunks, its state stays until `close`. */
  | { readonly type: "pulled"; readonly block: RecordBlock | null; readonly hasChunks: boolean }
  /** Null: the shard does not have the chunk. */
  | { readonly type: "chunk"; readonly bytes: Uint8Array | null }
  | HolderRefusal;

/** Returns the answer of a holder that refuses a request. */
export function refused(
  reason: HolderRefusal["reason"],
  shard: ShardId | null = null,
): HolderRefusal {
  return { type: "refused", reason, shard };
}

const { bytes, list, optional, struct, text: id, uint } = field;
const shard = field.checked(uint, ShardId);
const decisions = list(decisionField);
const namespaces = list(struct<IncludedNamespace>({ shard, ...settingsFields }));

/** The binary form of a request. */
export const requestField: field.Field<BackupRequest> = field.union<BackupRequest>(
  "request for a backup",
  {
    hold: { code: 1, fields: { id, shards: list(shard), holdMs: uint, namespaces } },
    confirm: { code: 2, fields: { id } },
    pull: { code: 3, fields: { id, shard, block: uint, decisions } },
    keep: { code: 4, fields: { id } },
    close: { code: 5, fields: { id } },
    decisions: { code: 6, fields: { id, shard } },
    chunk: { code: 7, fields: { id, shard, chunkKey: bytes } },
  },
);

const block = struct<RecordBlock>({
  bytes,
  counts: struct(countFields),
  upload: optional(struct(uploadFields)),
});

/** The binary form of an answer. */
export const answerField: field.Field<BackupAnswer> = field.union<BackupAnswer>(
  "answer for a backup",
  {
    ok: { code: 1, fields: {} },
    held: {
      code: 2,
      fields: { cuts: list(shardCutField), homes: list(shard), lastMoves: list(uint) },
    },
    pulled: { code: 3, fields: { block: optional(block), hasChunks: field.bool } },
    refused: {
      code: 4,
      fields: { reason: field.oneOf("reason", refusalReasons), shard: optional(shard) },
    },
    decided: { code: 5, fields: { decisions } },
    chunk: { code: 6, fields: { bytes: optional(bytes) } },
  },
);

/** Time after which a holder frees the states of a coordinator that has sent nothing. */
export const leaseMs = 30_000;

/** Time that a request and its answer may take, besides what the holder waits for. */
export const travelMs = 2000;

/** Maximum time that a holder waits for a quorum to confirm that it leads. */
export const confirmMs = 2000;
