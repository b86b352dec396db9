/**
 * The client of release 5aaf3e4c reads a record without `value` as an empty value. Its exports
 * would lack large values, and nobody would notice. This file makes that client fail instead.
 */
import type { IncomingMessage } from "node:http";
import { ServiceError } from "../../api/errors.ts";

type Request = Pick<IncomingMessage, "headers">;

const advice =
  "this client may take a large value for an empty one; upgrade it, or send an Accept header";
/** The client throws when it decodes this, and no JSON library takes it for text. */
const undecodable = { value: { error: advice }, encoding: "base64" };

/** In Node, that client sends neither of these headers. Nearly all other programs send one. */
function mayBeOldClient({ headers }: Request): boolean {
  return headers.accept === undefined && headers["user-agent"] === undefined;
}

/** Returns the JSON of a record, with an undecodable `value` if the client could misread it. */
export function guardedRecord(request: Request, record: object): object {
  return "large" in record && mayBeOldClient(request) ? { ...record, ...undecodable } : record;
}

/** The answer to a batch or transaction. */
interface Results {
  readonly results: readonly object[];
}

/** Applies `guardedRecord` to the records in the answer to a batch or transaction. */
export function guarded(request: Request, answer: Results): Results {
  const guard = (result: object, name: "record" | "previous"): object => {
    const record: unknown = Reflect.get(result, name);
    return record instanceof Object && "large" in record
      ? { ...result, [name]: guardedRecord(request, record) }
      : result;
  };
  return mayBeOldClient(request)
    ? { ...answer, results: answer.results.map((each) => guard(guard(each, "record"), "previous")) }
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
