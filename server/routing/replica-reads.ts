import type { NodeId, ShardId } from "../../cluster/types.ts";
import { decodeWith, encodeWith, unlessMalformed } from "../../storage/codec/wire-codec.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import { decodeQueryResult } from "../../storage/commands/query-codec.ts";
import { answerField, questionField } from "../../storage/namespace/message-codec.ts";
import type { NamespaceAnswer, NamespaceQuery } from "../../storage/namespace/messages.ts";
import { encodeForwardedQuery } from "./forwarded-query.ts";
import type { NodeCore } from "./node-core.ts";
import { bytesForm } from "./peer-calls.ts";

/* Reads one chosen replica as it is. Its shard needs no majority. */

const readCall = { kind: "read", request: bytesForm, answer: bytesForm } as const;
const answerMs = 3000;

/** Asks a replica of a data shard. Resolves to null if it does not answer, or lacks the query. */
export async function queryReplica(
  core: NodeCore,
  node: NodeId,
  shard: ShardId,
  query: Query,
): Promise<QueryResult | null> {
  if (node === core.env.nodeId) {
    return core.replicas.machine(shard)?.query(query) ?? null;
  }
  const payload = encodeForwardedQuery(query, { type: "stale" }, shard);
  const bytes = await readRemote(core, node, shard, payload);
  return bytes && unlessMalformed(() => decodeQueryResult(bytes));
}

/** Like `queryReplica`, for a namespace. */
export async function queryNamespaceReplica(
  core: NodeCore,
  node: NodeId,
  shard: ShardId,
  query: NamespaceQuery,
): Promise<NamespaceAnswer | null> {
  if (node === core.env.nodeId) {
    return core.replicas.namespace(shard)?.query(query) ?? null;
  }
  const question = { query, isConfirmed: false, revisionMin: 0, waitMs: 0 };
  const bytes = await readRemote(core, node, shard, encodeWith(questionField.write, question));
  return bytes && unlessMalformed(() => decodeWith(answerField.read, bytes));
}

/** Sends an encoded read to another node. Resolves to null if it does not answer. */
function readRemote(
  { peers }: NodeCore,
  node: NodeId,
  shard: ShardId,
  payload: Uint8Array,
): Promise<Uint8Array | null> {
  return peers.ask(readCall, node, payload, { shard, timeoutMs: answerMs });
}
