import { endOfPrefix, keyAfter } from "../../../../storage/disk/key-ranges.ts";
import {
  type KeyValue,
  namespaceLimits,
  type NamespaceRange,
  Refused,
} from "../../../../storage/namespace/requests.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { Namespace, Namespaces } from "../../../data/keyspace/namespace-service.ts";
import { cursorParameter, readCursor, writeCursor } from "../forms/cursor.ts";
import { jsonKey, jsonValue } from "../forms/json-values.ts";
import { keyOfBase64 } from "../forms/keys.ts";
import { bytesParameter, numberParameter, queryForm, textParameter } from "../forms/query.ts";
import { callOf, commonParameters, type Routes } from "../kit/route-kit.ts";
import { namespaceDocs } from "./docs.ts";

/** A page is small, because each of its prefixes may cost a read. */
const entriesMax = 100;
/** Number of keys in one read. Those in a prefix that is already listed are wasted. */
const chunkKeys = 16;

interface ListRequest {
  readonly prefix: Uint8Array;
  readonly delimiter: Uint8Array | null;
  readonly cursor: string | null;
  readonly limit: number;
}

/** Adds the route that reads the keys of a namespace, with the rights that etcd's clients need. */
export function namespaceKeysRoute(namespaces: Namespaces): Routes {
  return (app, { config }) => {
    const query = queryForm({
      ...commonParameters(config),
      key64: textParameter({
        description: "Only this key, with its value. The parameters of a list then have no effect.",
        allowed: "base64url",
        otherwise: null,
        read: (text) => text,
      }),
      prefix: bytesParameter("Only keys that begin with these bytes.", namespaceLimits.keyBytes),
      delimiter: bytesParameter("As for GET /v1/kv.", namespaceLimits.keyBytes),
      limit: numberParameter({
        description: "Keys and prefixes on a page.",
        otherwise: entriesMax,
        min: 1,
        max: entriesMax,
      }),
      cursor: cursorParameter(),
    });
    app.get<{ Params: { name: string } }>(
      "/v1/namespaces/:name/keys",
      { config: { access: "user", docs: { ...namespaceDocs.keys, query } } },
      async (request) => {
        const form = query.parseUrl(request);
        const call = callOf(request, form.timeout);
        const namespace = await namespaces.find(request.params.name, call);
        if (namespace === null) {
          throw new ServiceError("no_such_namespace", "this namespace has not been used yet");
        }
        if (form.key64 === null) {
          return list(namespace, { ...form, prefix: form.prefix ?? new Uint8Array(0) }, call);
        }
        const key = keyOfBase64(form.key64);
        const kvs = await read(namespace, { start: key, end: keyAfter(key) }, false, call);
        const items = kvs.map((kv) => ({ ...jsonItem(kv), ...jsonValue(kv.value) }));
        return { items, prefixes: [], more: false };
      },
    );
  };
}

/** Lists one page. Each read adds at least one entry, and begins after the last prefix. */
async function list(namespace: Namespace, request: ListRequest, call: Call): Promise<object> {
  const { prefix, delimiter, cursor, limit } = request;
  const end = endOfPrefix(prefix);
  const items: object[] = [];
  const prefixes: object[] = [];
  let start: Uint8Array | null = cursor === null ? prefix : readCursor(cursor, prefix, end);
  while (start !== null && (end === null || Buffer.compare(start, end) < 0)) {
    const kvs = await read(namespace, { start, end }, true, call);
    for (const kv of kvs) {
      if (start === null || Buffer.compare(kv.key, start) < 0) {
        continue;
      }
      if (items.length + prefixes.length === limit) {
        return { items, prefixes, more: true, next_cursor: writeCursor(start) };
      }
      const at = delimiter?.length ? Buffer.from(kv.key).indexOf(delimiter, prefix.length) : -1;
      if (delimiter === null || at < 0) {
        items.push(jsonItem(kv));
        start = keyAfter(kv.key);
      } else {
        const folded = kv.key.subarray(0, at + delimiter.length);
        prefixes.push(jsonKey(folded));
        start = endOfPrefix(folded);
      }
    }
    if (kvs.length < chunkKeys) {
      break;
    }
  }
  return { items, prefixes, more: false };
}

async function read(
  namespace: Namespace,
  range: NamespaceRange,
  keysOnly: boolean,
  call: Call,
): Promise<readonly KeyValue[]> {
  const request = {
    type: "range",
    ...range,
    keysOnly,
    limit: chunkKeys,
    revision: 0,
    sortOrder: "none",
    sortTarget: "key",
    isSerializable: false,
    countOnly: false,
    modRevisionMin: 0,
    modRevisionMax: 0,
    createRevisionMin: 0,
    createRevisionMax: 0,
  } as const;
  try {
    const answer = await namespace.run(request, call);
    return answer.type === "range" ? answer.kvs : [];
  } catch (error) {
    if (error instanceof Refused) {
      throw error.reason === "loading"
        ? new ServiceError("restoring", "a restore or an import of this namespace is not complete")
        : new ServiceError("bad_request", error.message);
    }
    throw error;
  }
}

function jsonItem({ key, modRevision, createRevision, version }: KeyValue): object {
  return {
    ...jsonKey(key),
    revision: String(modRevision),
    create_revision: String(createRevision),
    version: String(version),
  };
}
