import * as fc from "fast-check";
import { ServiceError } from "../../server/base/api/errors.ts";
import {
  conditionOf,
  fenceOf,
  idempotencyOf,
} from "../../server/protocols/http/forms/conditions.ts";
import { parseDuration } from "../../server/base/runtime/duration.ts";
import { decodeBase64Url, decodePercent } from "../../server/protocols/http/forms/percent.ts";
import { parseSession, sessionHeader } from "../../server/protocols/http/forms/session-token.ts";
import { formatTraceparent, parseTraceparent } from "../../server/base/tracing/trace-context.ts";
import { decodePositions, encodePositions } from "../../server/data/watch/positions.ts";
import { anyBytes, anyRevision, anyShard } from "./arbitraries.ts";
import { decoder, refused } from "./fuzz.ts";

const isServiceError = (error: unknown): boolean => error instanceof ServiceError;

/**
 * Converts bytes to text as the HTTP server does for headers and parameters: one character per
 * byte.
 */
const latin1 = (bytes: Buffer): string => bytes.toString("latin1");

const units = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const anyPosition = fc.record({ index: fc.maxSafeNat(), events: fc.nat(999_999_999) });

/** Decoders of parameters and headers that clients send. */
export const textDecoders = [
  decoder({
    name: "a watch cursor (Last-Event-ID)",
    any: fc
      .uniqueArray(fc.tuple(anyShard, anyPosition), { maxLength: 5, selector: ([id]) => id })
      .map((pairs) => new Map(pairs.sort(([a], [b]) => a - b))),
    encode: (positions) => Buffer.from(encodePositions(positions)),
    decode: (bytes) => decodePositions(latin1(bytes)) ?? refused,
  }),
  decoder({
    name: "a session token",
    any: fc
      .uniqueArray(fc.tuple(anyShard, anyRevision), {
        minLength: 1,
        maxLength: 5,
        selector: ([id]) => id,
      })
      .map((pairs) => new Map(pairs)),
    encode: (seen) => Buffer.from(sessionHeader({}, seen)[1] ?? ""),
    decode: (bytes) => {
      const seen = parseSession(latin1(bytes));
      sessionHeader({ "flotilla-session": latin1(bytes) }, seen);
      return seen;
    },
    isTyped: isServiceError,
  }),
  decoder({
    name: "a fence",
    any: fc.record({ lock: fc.uint8Array({ minLength: 1, maxLength: 20 }), token: anyRevision }),
    encode: ({ lock, token }) => Buffer.from(`${percentEncoded(lock)}=${token}`),
    decode: (bytes) => fenceOf({ "flotilla-fence": latin1(bytes) }) ?? refused,
    isTyped: isServiceError,
  }),
  decoder({
    name: "an If-Match",
    any: fc.array(anyRevision, { minLength: 1, maxLength: 4 }),
    encode: (revisions) => Buffer.from(revisions.map((each) => `"${each}"`).join(", ")),
    decode: (bytes) => {
      const condition = conditionOf({ "if-match": latin1(bytes) });
      return condition?.type === "revision_in" ? condition.revisions : refused;
    },
    isTyped: isServiceError,
  }),
  decoder({
    name: "an Idempotency-Key",
    any: fc.string({ minLength: 1, maxLength: 40 }).map((text) => text.replaceAll(" ", "-")),
    encode: (key) => Buffer.from(key),
    decode: (bytes) => {
      const headers = { "idempotency-key": latin1(bytes) };
      const raw = { url: "/", headers };
      const request = { method: "PUT", raw, exchange: { client: "127.0.0.1" } };
      return idempotencyOf(request, new Uint8Array(0))?.key ?? refused;
    },
    isTyped: isServiceError,
  }),
  decoder({
    name: "a duration",
    any: fc
      .tuple(fc.nat(3650), fc.constantFrom("ms" as const, "s", "m", "h", "d"))
      .map(([count, unit]) => ({ text: `${count}${unit}`, ms: count * units[unit] })),
    encode: ({ text }) => Buffer.from(text),
    decode: (bytes) => {
      const text = latin1(bytes);
      const ms = parseDuration(text);
      return ms === null ? refused : { text, ms };
    },
  }),
  decoder({
    name: "a percent-encoded key",
    any: anyBytes,
    encode: (bytes) => Buffer.from(percentEncoded(bytes)),
    decode: (bytes) => decodePercent(latin1(bytes), true) ?? refused,
  }),
  decoder({
    name: "a key64",
    any: anyBytes,
    encode: (bytes) => Buffer.from(Buffer.from(bytes).toString("base64url")),
    decode: (bytes) => decodeBase64Url(latin1(bytes)) ?? refused,
  }),
  decoder({
    name: "a traceparent",
    any: fc.record({
      traceId: fc.constant("0af7651916cd43dd8448eb211c80319c"),
      spanId: fc.constantFrom("b7ad6b7169203331", "0000000000000001"),
      isSampled: fc.boolean(),
    }),
    encode: (context) => Buffer.from(formatTraceparent(context)),
    decode: (bytes) => parseTraceparent(latin1(bytes)) ?? refused,
  }),
];

function percentEncoded(bytes: Uint8Array): string {
  return [...bytes].map((byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}
