import { hash } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import { Revision } from "../../../base/api/service.ts";
import type { Condition, Fence, IdempotencyKey } from "../../../../storage/commands/commands.ts";
import { clientOf } from "../../../base/api/client-name.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { decodePercent } from "./percent.ts";
import { parameterNameOf } from "./query.ts";

/** Returns the condition in `If-Match` or `If-None-Match`, or null if the request has neither. */
export function conditionOf(headers: IncomingHttpHeaders): Condition | null {
  const match = headers["if-match"];
  const noneMatch = headers["if-none-match"];
  if (match === undefined && noneMatch === undefined) {
    return null;
  }
  if (match !== undefined && noneMatch !== undefined) {
    throw new ServiceError("bad_request", "send either If-Match or If-None-Match, not both");
  }
  if (match !== undefined) {
    return match.trim() === "*"
      ? { type: "present" }
      : { type: "revision_in", revisions: revisionsOf("If-Match", match, "strong") };
  }
  const text = noneMatch ?? "";
  return text.trim() === "*"
    ? { type: "absent" }
    : { type: "revision_not_in", revisions: revisionsOf("If-None-Match", text, "weak") };
}

/**
 * Returns the revisions in a list of entity tags. A revision may also be given without quotes.
 * Leaves out valid tags that are not revisions, because no key can match them.
 *
 * Proxies create weak tags, such as `W/"42"`, when they compress an answer. A weak tag counts only
 * in a weak comparison (RFC 9110, 13.1.1 and 13.1.2).
 */
function revisionsOf(
  header: string,
  list: string,
  comparison: "strong" | "weak",
): readonly Revision[] {
  const revisions: Revision[] = [];
  for (const each of list.split(",")) {
    const tag = /^(W\/)?(?:"([\x21\x23-\x7e]*)"|(\d+))$/.exec(each.trim());
    if (tag === null) {
      throw new ServiceError(
        "bad_request",
        `${header} must be * or a list of revisions, such as 42 or "42"`,
      );
    }
    const [, weak, quoted, bare = ""] = tag;
    const text = quoted ?? bare;
    if ((weak === undefined || comparison === "weak") && isRevision(text)) {
      revisions.push(Revision(Number(text)));
    }
  }
  return revisions;
}

/** Returns whether text is a revision as the API writes it: decimal, without leading zeros. */
export function isRevision(text: string): boolean {
  return /^(0|[1-9]\d{0,15})$/.test(text) && Number.isSafeInteger(Number(text));
}

/** Returns the fence in `Flotilla-Fence: lock=token`, or null. The name is percent-encoded. */
export function fenceOf(headers: IncomingHttpHeaders): Fence | null {
  const header = headers["flotilla-fence"];
  if (header === undefined) {
    return null;
  }
  const match = typeof header === "string" ? /^(.+)=(\d+)$/.exec(header.trim()) : null;
  const lock = decodePercent(match?.[1] ?? "", false);
  const token = match?.[2] ?? "";
  if (lock === null || lock.length === 0 || !isRevision(token)) {
    throw new ServiceError(
      "bad_request",
      "Flotilla-Fence must be lock=token: the percent-encoded name of the lock, and the token of its holder",
    );
  }
  return { lock, token: Revision(Number(token)) };
}

/**
 * A request that may have an idempotency key. A repetition must have the same method, target, body,
 * type, conditions and fence. `client`, an address, is not compared. It only determines which
 * client's limit the stored answer counts toward.
 */
export interface RequestIdentity {
  readonly method: string;
  readonly raw: { readonly url?: string | undefined; readonly headers: IncomingHttpHeaders };
  /** `client` is the address of the client. */
  readonly exchange: { readonly client: string };
}

/** Returns the request's `Idempotency-Key`, or null if the header is missing. */
export function idempotencyKeyOf(headers: IncomingHttpHeaders): string | null {
  const key = headers["idempotency-key"];
  if (key === undefined) {
    return null;
  }
  if (typeof key !== "string" || !/^[\x21-\x7e]{1,255}$/.test(key)) {
    throw new ServiceError(
      "bad_request",
      "Idempotency-Key must be 1 to 255 printable ASCII characters without spaces",
    );
  }
  return key;
}

/** Removes `?timeout=` and `?wait=`, which a client may change when it repeats a request. */
function withoutTimeout(target: string): string {
  const mark = target.indexOf("?");
  if (mark < 0) {
    return target;
  }
  const pairs = target.slice(mark + 1).split("&");
  const kept = pairs.filter((pair) => !["timeout", "wait"].includes(parameterNameOf(pair)));
  return target.slice(0, mark) + (kept.length === 0 ? "" : `?${kept.join("&")}`);
}

/**
 * Returns the request's `Idempotency-Key` with a fingerprint of the request, or null if the header
 * is missing. The fingerprint reveals when a client uses the key for another request.
 */
export function idempotencyOf(request: RequestIdentity, body: Uint8Array): IdempotencyKey | null {
  const { url = "", headers } = request.raw;
  const key = idempotencyKeyOf(headers);
  if (key === null) {
    return null;
  }
  const head = JSON.stringify([
    request.method,
    withoutTimeout(url),
    headers["content-type"],
    headers["if-match"],
    headers["if-none-match"],
    headers["flotilla-fence"],
  ]);
  const digest = hash("sha256", Buffer.concat([Buffer.from(`${head}\n`), body]), "base64url");
  return {
    key,
    fingerprint: digest.slice(0, 22),
    client: clientOf({ remoteAddress: request.exchange.client }),
  };
}

/** Like `idempotencyOf`, for a request whose body is bytes, parsed JSON, or nothing. */
export function idempotencyOfWhole(
  request: RequestIdentity & { readonly body: unknown },
): IdempotencyKey | null {
  const { raw, body } = request;
  if (raw.headers["idempotency-key"] === undefined) {
    // Writing a long body as JSON again would take milliseconds.
    return null;
  }
  const bytes = body instanceof Uint8Array ? body : Buffer.from(JSON.stringify(body) ?? "");
  return idempotencyOf(request, bytes);
}
