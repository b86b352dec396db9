/**
 * The client of release 5aaf3e4c reads a record without `value` as an empty value. Its exports
 * would lack large values, and nobody would notice. This file makes that client fail instead,
 * except where it only shows a list.
 */
import type { IncomingMessage } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";

type Request = Pick<IncomingMessage, "headers">;

const advice =
  "this client may take a large value for an empty one; upgrade it, or send an Accept header";
/** The client throws when it decodes this, and no JSON library takes it for text. */
const undecodable = { value: { error: advice }, encoding: "base64" };

/** In Node, that client sends neither of these headers. Nearly all other programs send one. */
function mayBeOldNodeClient({ headers }: Request): boolean {
  return headers.accept === undefined && headers["user-agent"] === undefined;
}

/** In a browser, it calls `fetch` with `cache: "no-store"`, and without an `Accept` of its own. */
function mayBeOldClient(request: Request): boolean {
  const { accept, pragma, "cache-control": cache } = request.headers;
  const mayBeInBrowser = accept === "*/*" && pragma === "no-cache" && cache === "no-cache";
  return mayBeInBrowser || mayBeOldNodeClient(request);
}

/** The queries of that client's lists. `export` always names a consistency, and `ls` never. */
const listQuery = /\?prefix=[^&]*(&consistency=(linearizable|stale))?(&cursor=[^&]*)?$/;
/** The query of `ls` without an argument. A program that wants all keys gives no prefix. */
const plainLsQuery = /\?prefix=(&cursor=[^&]*)?$/;

/**
 * Like `safeRecord`, for a large value in a list with values. Throws an error that the old
 * client shows. A plain `ls` gets a note in place of the value, with a content type that no write
 * accepts. `ls PREFIX` cannot, because a program that copies these keys sends the same request.
 */
export function safeItem(request: Request & { readonly url: string }, item: object): object {
  if (!mayBeOldNodeClient(request) || !listQuery.test(request.url)) {
    return safeRecord(request, item);
  }
  if (plainLsQuery.test(request.url)) {
    const note = "(large value: upgrade this client)";
    return { ...item, value: note, encoding: "utf8", content_type: `${note}\n` };
  }
  const key = JSON.stringify(Reflect.get(item, "key") ?? Reflect.get(item, "key64"));
  throw new ServiceError(
    "value_too_large",
    `the key ${key} has a large value, which release 0.1.0 cannot read, so this export or list is incomplete. Use a later release; \`ls -o raw\` lists the names. Other programs must send an Accept header`,
  );
}

/** Returns the JSON of a record, with an undecodable `value` if the client could misread it. */
export function safeRecord(request: Request, record: object): object {
  return "large" in record && mayBeOldClient(request) ? { ...record, ...undecodable } : record;
}

/** The answer to a batch or transaction. */
interface Results {
  readonly results: readonly object[];
}

/** Applies `safeRecord` to the records in the answer to a batch or transaction. */
export function safeResults(request: Request, answer: Results): Results {
  const safe = (result: object, name: "record" | "previous"): object => {
    const record: unknown = Reflect.get(result, name);
    return record instanceof Object && "large" in record
      ? { ...result, [name]: safeRecord(request, record) }
      : result;
  };
  return mayBeOldClient(request)
    ? { ...answer, results: answer.results.map((each) => safe(safe(each, "record"), "previous")) }
    : answer;
}

/**
 * Sends an error before the event of a large value, if the client could misread that event. The old
 * client skips an event that it cannot decode, but stops at an error. Other clients may read on.
 */
export function warnOfLargeValue(
  request: Request & { readonly id: string },
  stream: { fail(error: ServiceError, requestId: string): void },
): void {
  if (mayBeOldClient(request)) {
    stream.fail(new ServiceError("value_too_large", advice), request.id);
  }
}
