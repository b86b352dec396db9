import { unreachable } from "../../../cluster/assert.ts";
import type { KeyAnswer, KeyValue, NamespaceEvent } from "../../../storage/namespace/requests.ts";
import type { LongList } from "../../data/keyspace/namespace-service.ts";
import { type ResponseHeader, int64Of } from "./messages.ts";
import { isLongList } from "./pieces/lists.ts";

const fieldOfType = {
  range: "response_range",
  put: "response_put",
  delete: "response_delete_range",
  txn: "response_txn",
} as const;

/** Returns whether an answer has a long list, so that it must be sent in pieces. */
export function isLong(answer: KeyAnswer<LongList>): boolean {
  if (answer.type === "txn") {
    return answer.answers.some(isLong);
  }
  return isLongList(answer.type === "range" ? answer.kvs : answer.previous);
}

/** Returns the message for an answer. A long list stays as it is. */
export function answerMessage(answer: KeyAnswer<LongList>, header: ResponseHeader): object {
  switch (answer.type) {
    case "range":
      return { header, kvs: listMessage(answer.kvs), more: answer.more, count: answer.count };
    case "put": {
      const { previous } = answer;
      return {
        header,
        prev_kv: previous && (isLongList(previous) ? previous : kvMessage(previous)),
      };
    }
    case "delete":
      return { header, deleted: answer.deleted, prev_kvs: listMessage(answer.previous) };
    case "txn": {
      const responses = answer.answers.map((each) => ({
        [fieldOfType[each.type]]: answerMessage(each, { revision: each.revision }),
      }));
      return { header, succeeded: answer.succeeded, responses };
    }
    default:
      return unreachable(answer);
  }
}

/** Returns the message for an event. */
export function eventMessage({ current, previous }: NamespaceEvent): object {
  const type = current.version === 0 ? 1 : null;
  return { type, kv: kvMessage(current), prev_kv: previous && kvMessage(previous) };
}

function listMessage(kvs: readonly KeyValue[] | LongList): object {
  return isLongList(kvs) ? kvs : kvs.map(kvMessage);
}

/** Returns the message for a version. */
export function kvMessage(kv: KeyValue): object {
  return {
    key: kv.key,
    create_revision: kv.createRevision,
    mod_revision: kv.modRevision,
    version: kv.version,
    value: kv.value.length === 0 ? null : kv.value,
    lease: kv.lease === 0n ? null : int64Of(kv.lease),
  };
}
