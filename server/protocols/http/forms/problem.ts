import type { LockParty } from "../../../../storage/commands/commands.ts";
import {
  type Applied,
  type ErrorCode,
  errorDefinitions,
  type ErrorAnswer,
} from "../../../base/api/errors.ts";
import { jsonMetadata, jsonValue } from "./json-values.ts";

/** The body of an error response, `application/problem+json` (RFC 9457). */
export interface Problem {
  readonly type: string;
  readonly title: string;
  readonly status: number;
  readonly detail: string;
  readonly code: ErrorCode;
  readonly retryable: boolean;
  readonly applied: Applied;
  readonly request_id?: string;
  readonly shard?: number;
  readonly leader?: string;
  readonly retry_after_ms?: number;
}

/** Returns the body for an error. `requestId` is null if the request was too malformed for one. */
export function problemOf(error: ErrorAnswer, requestId: string | null): Problem {
  const { status, title, retryable, applied } = errorDefinitions[error.code];
  const { shard, leader, retryAfterMs, current, holder, extra } = error.options;
  return {
    type: `/errors#${error.code}`,
    title,
    status,
    detail: error.message,
    code: error.code,
    retryable,
    applied: error.options.applied ?? applied,
    ...(requestId === null ? {} : { request_id: requestId }),
    ...(shard === undefined ? {} : { shard }),
    ...(leader === undefined || leader === null ? {} : { leader }),
    ...(retryAfterMs === undefined ? {} : { retry_after_ms: Math.ceil(retryAfterMs) }),
    ...(current === undefined ? {} : { current: current && jsonMetadata(current) }),
    ...(holder === undefined ? {} : { holder: holder && jsonParty(holder) }),
    ...extra,
  };
}

/** Converts the holder of a lock, or a client in its queue, to JSON. */
export function jsonParty(party: LockParty) {
  return {
    owner: party.owner,
    ...jsonValue(party.value),
    ttl_ms: party.ttlMs,
    ...(party.token > 0 ? { token: String(party.token) } : {}),
  };
}
