import { Buffer } from "node:buffer";
import { createHash, type Hash } from "node:crypto";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { ServiceError } from "../../api/errors.ts";
import { anyValueBytesMax, takesLargeValues } from "../../keyspace/limits.ts";
import { codingOf } from "../forms/body-coding.ts";
import { type BodyLimit, readBody } from "../forms/body-reader.ts";
import { BodyStream, mayExceed } from "../forms/body-stream.ts";
import type { RouteKit } from "../kit/route-kit.ts";

/** Maximum size of the JSON of a lock. Terraform sends about 250 bytes. */
const lockBytesMax = 16 * 1024;

/** Makes the routes read bodies as bytes. A state that may be large arrives as a `BodyStream`. */
export function readStateBodies(app: FastifyInstance, { config, keyspace }: RouteKit): void {
  const { limits } = keyspace;
  const streams = takesLargeValues(limits);
  const settings = "; see --large-value-bytes-max and --value-bytes-max";
  const state = limitOf("a state", anyValueBytesMax(limits), settings);
  const lock = limitOf("a lock", lockBytesMax, "");
  app.removeAllContentTypeParsers();
  app.addContentTypeParser(/^/, (request, _payload, done) => {
    if (codingOf(request.headers) !== null) {
      // Content-MD5 would cover the compressed bytes, which no handler sees.
      done(new ServiceError("unsupported_media_type", "this route takes no Content-Encoding"));
    } else if (request.method !== "POST") {
      readBody(request, lock, done);
    } else if (streams && mayExceed(request, limits.valueBytesMax)) {
      done(null, new BodyStream(request, { ...state, silenceMs: config.bodyTimeoutMs }));
    } else {
      readBody(request, state, done);
    }
  });
}

function limitOf(what: string, bytesMax: number, advice: string): BodyLimit {
  const detail = `this node accepts ${what} of up to ${bytesMax} bytes${advice}`;
  const options = { extra: { limit_bytes: bytesMax } };
  return { bytesMax, refusal: () => new ServiceError("value_too_large", detail, options) };
}

/** Returns a body that has arrived in one piece. Throws unless it matches `Content-MD5`. */
export function checkedBody(request: FastifyRequest): Uint8Array {
  const body = request.body instanceof Uint8Array ? request.body : Buffer.alloc(0);
  verify(request, () => createHash("md5").update(body));
  return body;
}

/** Yields the parts of a body. Throws after the last one unless they match `Content-MD5`. */
export async function* checkedParts(
  request: FastifyRequest,
  parts: AsyncIterable<Buffer>,
): AsyncGenerator<Buffer, void> {
  const md5 = createHash("md5");
  for await (const part of parts) {
    md5.update(part);
    yield part;
  }
  verify(request, () => md5);
}

function verify({ headers }: FastifyRequest, md5: () => Hash): void {
  const claimed = headers["content-md5"];
  const actual = claimed === undefined ? undefined : md5().digest("base64");
  if (claimed !== actual) {
    const detail = `the body does not match Content-MD5; the bytes that arrived have ${actual}`;
    throw new ServiceError("digest_mismatch", detail);
  }
}
