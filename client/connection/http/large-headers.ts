/** The names of the HTTP API for large values, ranges and digests. */
import { fromBase64, toBase64 } from "../../base/encoding.ts";
import type { LargeValue } from "../../base/values.ts";

type Headers = Readonly<Record<string, string>>;
type Header = (name: string) => string | null;

/** Asks for the SHA-256 of a small value, too. */
export const wantsDigest: Headers = { "want-repr-digest": "sha-256=1" };

/** Reads the description of a large value in a JSON document. */
export function largeOf({ large }: Readonly<Record<string, unknown>>): LargeValue | undefined {
  if (typeof large !== "object" || large === null) {
    return undefined;
  }
  const { size_bytes: size, sha256 } = large as Readonly<Record<string, unknown>>;
  return { sizeBytes: Number(size), sha256: String(sha256) };
}

/** Converts the description of a large value to JSON. */
export function largeJson({ sizeBytes, sha256 }: LargeValue) {
  return { size_bytes: sizeBytes, sha256 };
}

/** Describes the value of an answer if it is large. Only such a value has a digest unasked. */
export function largeOfAnswer(header: Header): LargeValue | undefined {
  const sha256 = digestOf(header);
  const extent = sha256 === null ? null : extentOf(header);
  return sha256 === null || extent === null ? undefined : { sizeBytes: extent.sizeBytes, sha256 };
}

/** Returns the SHA-256 of the whole value in hexadecimal, or null if the answer has none. */
export function digestOf(header: Header): string | null {
  const field = header("repr-digest");
  const base64 = field === null ? undefined : /sha-256=:([A-Za-z0-9+/]{43}=):/.exec(field)?.[1];
  return base64 === undefined
    ? null
    : Array.from(fromBase64(base64), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Returns the header with which a node checks a body. */
export function digestHeaders(sha256: string | undefined): Headers {
  if (sha256 === undefined) {
    return {};
  }
  const bytes = Uint8Array.from(sha256.match(/../g) ?? [], (pair) => parseInt(pair, 16));
  return { "content-digest": `sha-256=:${toBase64(bytes, "base64")}:` };
}

/** Returns the size of the whole value, and the position at which the body begins. */
export function extentOf(header: Header): { sizeBytes: number; start: number } | null {
  const [, start, size] = /^bytes (\d+)-\d+\/(\d+)$/.exec(header("content-range") ?? "") ?? [];
  if (size !== undefined) {
    return { sizeBytes: Number(size), start: Number(start) };
  }
  // A proxy that compresses an answer hides its size.
  const length = header("content-encoding") === null ? header("content-length") : null;
  return length === null ? null : { sizeBytes: Number(length), start: 0 };
}

/** Returns the headers that ask for a part of a value, if it still has `revision`. */
export function rangeHeaders(start: number, end?: number, revision?: string): Headers {
  const last = end === undefined ? "" : end - 1;
  return {
    range: start < 0 ? `bytes=${start}` : `bytes=${start}-${last}`,
    ...(revision === undefined ? {} : { "if-range": `"${revision}"` }),
  };
}
