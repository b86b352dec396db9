/**
 * The format of combined requests and their answers. Each part is a line of JSON, its head. If the
 * head has `body_bytes`, that many bytes and a line feed follow.
 */
import type { IncomingHttpHeaders } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";
import { isHeaderValue } from "../../../data/keyspace/limits.ts";
import type { HeaderList } from "../kit/responses.ts";
import type { KeyMethod } from "../kv/handlers.ts";
import { isJsonObject } from "../../../base/api/json-shape.ts";

/** Content type of a combined answer. */
export const combinedType = "application/vnd.flotilla.combined";
/** Maximum number of parts of one request. */
export const partsMax = 256;
/** Maximum size of the body of a combined request. */
export const combinedBytesMax = 512 * 1024;
/** Maximum size of the head of a part. */
const headBytesMax = 8 * 1024;
const lineFeed = 0x0a;

const methods: readonly KeyMethod[] = ["GET", "PUT", "POST", "DELETE"];
const members = new Set(["method", "path", "headers", "body_bytes"]);
/** The headers that a part may have. Another one is refused, because it would have no effect. */
export const partHeaders: ReadonlySet<string> = new Set([
  "content-type",
  "if-match",
  "if-none-match",
  "idempotency-key",
  "flotilla-fence",
  "flotilla-session",
]);

/** One request within a combined request. */
export interface RequestFrame {
  readonly method: KeyMethod;
  readonly url: string;
  readonly headers: IncomingHttpHeaders;
  readonly body: Uint8Array | undefined;
}

/** Returns the parts of a body. Throws if any of them is malformed. */
export function readFrames(bytes: Buffer): readonly RequestFrame[] {
  const frames: RequestFrame[] = [];
  for (let at = 0; at < bytes.length;) {
    const index = frames.length;
    if (index === partsMax) {
      throw new ServiceError("bad_request", `a combined request has at most ${partsMax} parts`);
    }
    const found = bytes.indexOf(lineFeed, at);
    const lineEnd = found < 0 ? bytes.length : found;
    if (lineEnd - at > headBytesMax) {
      throw malformed(index, `its head is longer than ${headBytesMax} bytes`);
    }
    // As in HTTP, each byte of a head is one character.
    const { method, url, headers, length } = headOf(bytes.toString("latin1", at, lineEnd), index);
    at = lineEnd + 1;
    const end = at + length;
    if (length > 0 && end !== bytes.length && bytes[end] !== lineFeed) {
      throw malformed(index, `its head is not followed by ${length} bytes and a line feed`);
    }
    frames.push({ method, url, headers, body: length > 0 ? bytes.subarray(at, end) : undefined });
    at = length > 0 ? end + 1 : at;
  }
  if (frames.length === 0) {
    throw new ServiceError("bad_request", "a combined request needs at least one part");
  }
  return frames;
}

function headOf(line: string, index: number) {
  const head = objectIn(line);
  if (head === null || !Object.keys(head).every((name) => members.has(name))) {
    throw malformed(index, `its head must be a line of JSON with ${[...members].join(", ")}`);
  }
  const method = methods.find((each) => each === head["method"]);
  const { path, headers = {}, body_bytes: length = 0 } = head;
  if (method === undefined) {
    throw malformed(index, `method must be one of ${methods.join(", ")}`);
  }
  if (typeof path !== "string" || !/^\/v1\/(kv|queues)[/?][\x21\x22\x24-\x7e]*$/.test(path)) {
    throw malformed(index, "path must name a key below /v1/kv, and be percent-encoded");
  }
  if (method !== "DELETE" && isForQueue(path)) {
    throw malformed(index, "below /v1/queues, a part can only finish a job, with DELETE");
  }
  if (typeof length !== "number" || !Number.isSafeInteger(length) || length < 0) {
    throw malformed(index, "body_bytes must be a whole number");
  }
  if (!areHeaders(headers)) {
    throw malformed(index, `headers must be text for some of ${[...partHeaders].join(", ")}`);
  }
  return { method, url: path, headers, length };
}

/** Returns whether the path of a part is that of a job, and not of a plain key. */
export function isForQueue(path: string): boolean {
  return path.startsWith("/v1/queues");
}

function objectIn(line: string): Readonly<Record<string, unknown>> | null {
  try {
    const value: unknown = JSON.parse(line);
    return isJsonObject(value) ? value : null;
  } catch {
    return null;
  }
}

function areHeaders(headers: unknown): headers is IncomingHttpHeaders {
  return (
    isJsonObject(headers) &&
    Object.keys(headers).every((name) => {
      const value = headers[name];
      return partHeaders.has(name) && typeof value === "string" && isHeaderValue(value);
    })
  );
}

function malformed(index: number, why: string): ServiceError {
  return new ServiceError("bad_request", `part ${index} is malformed: ${why}`);
}

/** The headers that the answer to a part keeps, with the start of their members in JSON. */
const answerHeaders: ReadonlyMap<string, string> = new Map(
  [
    "Content-Type",
    "Flotilla-Shard",
    "Flotilla-Served-By",
    "Flotilla-Session",
    "Flotilla-Staleness-Ms",
    "Flotilla-Revision",
    "Flotilla-Create-Revision",
    "Flotilla-Version",
    "Flotilla-Ttl-Ms",
    "Flotilla-Expires-In-Ms",
    "Flotilla-Replayed",
  ].map((name) => [name, `"${name.toLowerCase()}":`]),
);

/** Returns the head of the answer to a part, with its line feed. */
export function answerHead(
  index: number,
  status: number,
  headers: HeaderList,
  bodyBytes: number,
): string {
  let kept = "";
  for (let at = 0; at < headers.length; at += 2) {
    const start = answerHeaders.get(headers[at] ?? "");
    if (start !== undefined) {
      kept += `${kept === "" ? "" : ","}${start}${JSON.stringify(headers[at + 1])}`;
    }
  }
  return `{"part":${index},"status":${status},"headers":{${kept}},"body_bytes":${bodyBytes}}\n`;
}
