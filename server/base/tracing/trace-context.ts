/**
 * The trace of a request, and the span that caused the request. Its text form is the header
 * `traceparent` of W3C Trace Context, level 1 (https://www.w3.org/TR/trace-context/): `00-<32
 * hex>-<16 hex>-<2 hex>`. Clients send this header, and nodes pass it on with each forwarded
 * request.
 */
export interface TraceContext {
  readonly traceId: string;
  readonly spanId: string;
  /** Whether the caller records this trace. If so, all nodes record their spans, too. */
  readonly isSampled: boolean;
}

const traceparentPattern = /^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?$/;
const noTrace = "0".repeat(32);
const noSpan = "0".repeat(16);
const sampledFlag = 1;

/**
 * Parses a traceparent header. Returns null if the header is not valid, because the standard
 * requires receivers to ignore such a header. A header of a future version may have additional
 * fields at the end.
 */
export function parseTraceparent(header: string): TraceContext | null {
  const match = traceparentPattern.exec(header);
  if (match === null) {
    return null;
  }
  const [, version = "", traceId = "", spanId = "", flags = "", rest] = match;
  if (version === "ff" || (version === "00" && rest !== undefined)) {
    return null;
  }
  if (traceId === noTrace || spanId === noSpan) {
    return null;
  }
  return { traceId, spanId, isSampled: (Number.parseInt(flags, 16) & sampledFlag) !== 0 };
}

/** Returns the traceparent header (version 00) of a context. */
export function formatTraceparent(context: TraceContext): string {
  return `00-${context.traceId}-${context.spanId}-${context.isSampled ? "01" : "00"}`;
}

/** Returns a random hexadecimal id. It is never all zeros, which the standard forbids. */
export function randomId(digits: 16 | 32, random: () => number): string {
  let id = "";
  while (id.length < digits) {
    id += Math.floor(random() * 0x1_0000_0000)
      .toString(16)
      .padStart(8, "0");
  }
  return /[1-9a-f]/.test(id) ? id : id.replace(/0$/, "1");
}
