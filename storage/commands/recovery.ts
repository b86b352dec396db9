import type { Ban } from "../../cluster/sharding/ban.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { type CommandDescriptions, ofNodes } from "./description.ts";
import { nodeIdField, shardIdField } from "./reconfiguration-codec.ts";

/** A shard that a recovery revives, and the log with which it starts again. */
export interface Revival {
  readonly shard: ShardId;
  readonly node: NodeId;
  /** End of the log on `node` when the plan was made. Both are 0 if the shard starts empty. */
  readonly lastTerm: number;
  readonly lastIndex: number;
}

/**
 * A recovery from a lost majority. The meta shard stores the latest one together with its ban, so
 * that any node can continue it after an interruption.
 */
export interface Recovery extends Ban {
  /** Id of the plan. */
  readonly id: string;
  /** Term in which the revived shards start again: the first of a new era. */
  readonly term: number;
  /** Revisions of the revived shards continue above this one. */
  readonly floor: number;
  readonly shards: readonly Revival[];
}

/** Bans the lost data directories and stores the recovery. The result is a `MetaOutcome`. */
export interface BanCommand {
  readonly type: "ban";
  readonly recovery: Recovery;
  /** Epoch that the map must have. Null in the forced entry, which follows unknown entries. */
  readonly ifEpoch: number | null;
}

/**
 * The first command of a revived data shard. It takes a revision above the floor of its entry, and
 * ends all locks and claims, because a lost entry may have passed them on.
 */
export interface ReviveCommand {
  readonly type: "revive";
}

/** The description of the only command that a recovery sends to data shards. */
export const recoveryDescriptions: CommandDescriptions<ReviveCommand> = {
  revive: { ...ofNodes, code: 24, fields: {} },
};

const { list, struct, text, uint } = field;

/** The binary form of a recovery, in commands, in its row and between nodes. */
export const recoveryField: field.Field<Recovery> = struct<Recovery>({
  id: text,
  term: uint,
  floor: uint,
  alive: list(text),
  shards: list(
    struct<Revival>({ shard: shardIdField, node: nodeIdField, lastTerm: uint, lastIndex: uint }),
  ),
});
