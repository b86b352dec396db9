import type { ShardId } from "../../../cluster/types.ts";
import { keysOf, resourceOf } from "../../../storage/commands/command-table.ts";
import {
  type Compare,
  isGroup,
  type TransactionCommand,
  type TransactionOperation,
} from "../../../storage/commands/commands.ts";
import type {
  TransactionLayout,
  OperationOwner,
} from "../../../storage/commands/transaction-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { judgement } from "../keyspace/operations.ts";
import { requireOneShard, type ShardMap } from "../keyspace/shard-rules.ts";

/** A command that may span shards: a transaction, or a write whose fence is on another shard. */
export type MultiShardCommand = TransactionCommand | Exclude<TransactionOperation, { type: "get" }>;

/** The comparisons and operations of a transaction on one shard. */
export interface ShardPart {
  readonly shard: ShardId;
  readonly command: TransactionCommand;
}

/** A transaction, divided among its shards. */
export interface TransactionPlan {
  /** The part on the shard of the first key. It is the same for every retry of a request. */
  readonly home: ShardPart;
  readonly others: readonly ShardPart[];
  readonly layout: TransactionLayout;
  readonly resource: Uint8Array;
  /** Whether the transaction changes keys even if a comparison is false. */
  readonly writesOnFailure: boolean;
}

/** Maximum number of shards of one transaction. */
export const transactionShardsMax = 64;

interface Draft {
  readonly at: number;
  readonly compares: Compare[];
  readonly success: TransactionOperation[];
  readonly failure: TransactionOperation[];
}

/** Divides a command. Throws if it has too many shards, or a key is apart from its TTL group. */
export function planOf(spread: MultiShardCommand, map: ShardMap): TransactionPlan {
  const isSingle = spread.type !== "transaction";
  const whole = isSingle ? { compares: [], success: [spread], failure: [] } : spread;
  const drafts = new Map<ShardId, Draft>();
  const draftOf = (name: Uint8Array): Draft => {
    const shard = map.shardOf(name);
    const draft = drafts.get(shard) ?? { at: drafts.size, compares: [], success: [], failure: [] };
    drafts.set(shard, draft);
    return draft;
  };
  const place = (branch: "success" | "failure"): readonly OperationOwner[] =>
    whole[branch].flatMap((operation) =>
      piecesOf(operation, map).map(({ name, piece, answers }) => {
        const draft = draftOf(name);
        draft[branch].push(piece);
        return { part: draft.at, answers };
      }),
    );
  keysOf(spread).slice(0, 1).forEach(draftOf);
  const compares = whole.compares.map((compare) => {
    const draft = draftOf(compare.key);
    draft.compares.push(compare);
    return draft.at;
  });
  const layout = { compares, success: place("success"), failure: place("failure"), isSingle };
  const [home, ...others] = [...drafts].map(
    ([shard, { compares, success, failure }]): ShardPart => {
      return { shard, command: { type: "transaction", compares, success, failure } };
    },
  );
  if (home === undefined || drafts.size > transactionShardsMax) {
    throw new ServiceError(
      "cross_shard",
      `the keys are on ${drafts.size} shards, and a transaction can use ${transactionShardsMax}; give related keys the same {tag} in their names`,
      { extra: { shards: [...drafts.keys()].sort((a, b) => a - b) } },
    );
  }
  const writesOnFailure = !whole.failure.every(reads);
  return { home, others, layout, resource: resourceOf(spread), writesOnFailure };
}

/** Returns whether a command changes no key. */
export function onlyReads({ success, failure }: TransactionCommand): boolean {
  return success.every(reads) && failure.every(reads);
}

/** A branch without writes carries its fence in a deletion without effect. */
function reads({ type, key }: TransactionOperation): boolean {
  return type === "get" || key.length === 0;
}

/** An operation for one shard, and the name that decides the shard. */
interface Piece {
  readonly name: Uint8Array;
  readonly piece: TransactionOperation;
  readonly answers: boolean;
}

/** Separates an operation from its fence if they are on different shards. */
function piecesOf(operation: TransactionOperation, map: ShardMap): readonly Piece[] {
  const { key } = operation;
  if ("ttlMs" in operation && isGroup(operation.ttlMs)) {
    requireOneShard(map, [key, operation.ttlMs.group]);
  }
  if (operation.type === "get" || operation.fence === null) {
    return [{ name: key, piece: operation, answers: true }];
  }
  const { fence } = operation;
  if (key.length === 0 || map.shardOf(key) === map.shardOf(fence.lock)) {
    return [{ name: fence.lock, piece: operation, answers: true }];
  }
  return [
    { name: fence.lock, piece: { ...judgement, fence }, answers: false },
    { name: key, piece: { ...operation, fence: null }, answers: true },
  ];
}
