import { Buffer } from "node:buffer";
import type { IncomingHttpHeaders } from "node:http";
import { createGunzip, createInflate } from "node:zlib";
import { ServiceError } from "../../api/errors.ts";

/**
 * The supported values of `Content-Encoding`. Brotli and Zstandard are missing because a few bytes
 * can make their decoders allocate many megabytes.
 */
const decoders = new Map([
  ["gzip", createGunzip],
  ["x-gzip", createGunzip],
  ["deflate", createInflate],
]);
const partBytes = 32 * 1024;
/** Estimated memory of a decoder with its buffer. */
export const decoderBytes = 64 * 1024;

/** Returns the compression of a request's body, or null if it has none. */
export function codingOf(headers: IncomingHttpHeaders): string | null {
  const coding = headers["content-encoding"]?.toLowerCase();
  return coding === undefined || coding === "" || coding === "identity" ? null : coding;
}

/**
 * Returns an error if the headers say that the body is only a part of the content, or has a form
 * that the node cannot decode. Storing such a body would damage the value.
 */
export function codingRefusal(headers: IncomingHttpHeaders): ServiceError | null {
  if (headers["content-range"] !== undefined) {
    return new ServiceError(
      "bad_request",
      "an upload cannot be resumed or sent in parts: send the whole body without Content-Range",
    );
  }
  const transfer = headers["transfer-encoding"];
  if (transfer !== undefined && transfer.toLowerCase() !== "chunked") {
    return new ServiceError(
      "bad_request",
      "Transfer-Encoding must be chunked; name a compression in Content-Encoding",
    );
  }
  const coding = codingOf(headers);
  return coding === null || decoders.has(coding) ? null : unknownCoding();
}

/**
 * Decompresses a body. Awaits `onPart` with the size of each part of the result, and stops if it
 * rejects. So a body that expands beyond a limit is never decompressed completely.
 */
export async function decodeBody(
  body: Buffer,
  coding: string,
  onPart: (bytes: number) => Promise<void>,
): Promise<Buffer> {
  const decoder = decoders.get(coding)?.({ chunkSize: partBytes });
  if (decoder === undefined) {
    throw unknownCoding();
  }
  const invalid = `the body is not valid ${coding}, although Content-Encoding says so`;
  const parts: Buffer[] = [];
  try {
    for await (const part of decoder.end(body) as AsyncIterable<Buffer>) {
      await onPart(part.length);
      parts.push(part);
    }
  } catch (cause) {
    throw cause instanceof ServiceError
      ? cause
      : new ServiceError("bad_request", invalid, { cause });
  }
  // The decoder ignores bytes after the end of the compressed data.
  if (decoder.bytesWritten !== body.length) {
    throw new ServiceError("bad_request", invalid);
  }
  return Buffer.concat(parts);
}

function unknownCoding(): ServiceError {
  return new ServiceError(
    "unsupported_media_type",
    "Content-Encoding must be gzip or deflate; to store compressed bytes as they are, leave it out",
  );
}
