import { unreachable } from "../../cluster/assert.ts";
import type { KeyAnswer, KeyValue, NamespaceEvent } from "../../storage/namespace/requests.ts";
import { type Header, int64Of } from "./messages.ts";

const fieldOfType = {
  range: "response_range",
  put: "response_put",
  delete: "response_delete_range",
  txn: "response_txn",
} as const;

/** Returns the message for an answer. */
export function answerMessage(answer: KeyAnswer, header: Header): object {
  switch (answer.type) {
    case "range":
      return { header, kvs: answer.kvs.map(kvMessage), more: answer.more, count: answer.count };
    case "put":
      return { header, prev_kv: answer.previous && kvMessage(answer.previous) };
    case "delete":
      return { header, deleted: answer.deleted, prev_kvs: answer.previous.map(kvMessage) };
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

function kvMessage(kv: KeyValue): object {
  return {
    key: kv.key,
    create_revision: kv.createRevision,
    mod_revision: kv.modRevision,
    version: kv.version,
    value: kv.value.length === 0 ? null : kv.value,
    lease: kv.lease === 0n ? null : int64Of(kv.lease),
  };
}
