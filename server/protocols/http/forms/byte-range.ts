import type { IncomingHttpHeaders } from "node:http";
import { parse } from "range-parser";

/** The bit that `parse` sets in its code for a header that it cannot read. */
const malformedBit = 1;

/** The bytes of a value from `start` to `end`. The byte at `end` is not included. */
export interface ByteRange {
  readonly start: number;
  readonly end: number;
}

/**
 * Returns the part of a value that `Range` asks for (RFC 9110, 14.2), or null if the answer must
 * have the whole value.
 *
 * The header is ignored if it is malformed, if it has another unit, or if it selects several parts.
 * It is also ignored unless `If-Range` is missing or has exactly `etag`. A date in `If-Range` never
 * matches, because values have no time of modification.
 */
export function rangeOf(
  headers: IncomingHttpHeaders,
  sizeBytes: number,
  etag: string,
): ByteRange | "unsatisfiable" | null {
  if (headers.range === undefined || (headers["if-range"] ?? etag) !== etag) {
    return null;
  }
  const { code, type, ranges } = parse(sizeBytes, headers.range);
  if (type !== "bytes" || (code & malformedBit) !== 0 || ranges.length > 1) {
    return null;
  }
  const [range] = ranges;
  if (range === undefined) {
    // The end of an empty value is no error, but `Content-Range` cannot describe it.
    return code === 0 ? null : "unsatisfiable";
  }
  return { start: range.start, end: range.end + 1 };
}
