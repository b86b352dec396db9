import { Buffer } from "node:buffer";
import { formsOfBody, freePart } from "../forms/body-reader.ts";
import { type BodyStream, streamBytes } from "../forms/body-stream.ts";
import { callOf, type RouteKit } from "../kit/route-kit.ts";
import type { HeldPart } from "../../../base/api/service.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import { largeLimits } from "../../../data/large/large-limits.ts";
import type { HttpKeyRequest } from "./key-request.ts";
import { idempotencyFor, put, putOf, sendPut, tagged, type WriteOf } from "./writes.ts";

type Parts = AsyncGenerator<Buffer, void>;

/**
 * Answers a PUT whose body may be a large value. If the headers do not tell the size, the first
 * bytes decide: a body that ends within the limit of ordinary values becomes one of them.
 */
export async function putStream(
  kit: RouteKit,
  write: WriteOf<"put">,
  body: BodyStream,
): Promise<void> {
  const { request, form } = write;
  const { large } = kit.keyspace;
  const call = callOf(request, form.timeout);
  const command = putOf(write);
  const idempotency = idempotencyFor(request);
  const { parts, sha256 } = body.open();
  let pieces: AsyncIterable<Uint8Array> = parts;
  if (body.sizeBytes === null) {
    // Reading the key first would slow down small values, unless their client waits anyway.
    const waits = request.headers.expect !== undefined;
    const asked = waits ? command : { ...command, condition: null };
    await tagged(write, large.check(asked, call, idempotency));
    const read = await smallOrLarge(kit, request, parts);
    if (read instanceof Uint8Array) {
      const { id, method, headers, raw, exchange } = request;
      const whole = { id, method, headers, raw, exchange, body: read };
      return put(kit, { ...write, request: whole });
    }
    pieces = read;
  }
  beginTransfer(call);
  const upload = {
    put: command,
    body: pieces,
    announcedBytes: body.sizeBytes,
    expectedSha256: () => sha256,
  };
  const served = await tagged(write, large.upload(upload, call, idempotency));
  sendPut(write, served, served);
}

/** Returns a body of unknown size: whole if it fits an ordinary value, otherwise as its parts. */
export async function smallOrLarge(
  { keyspace: { limits } }: RouteKit,
  { raw, exchange }: Pick<HttpKeyRequest, "raw" | "exchange">,
  parts: Parts,
): Promise<Buffer | Parts> {
  const memory = exchange.part();
  const start = await readStart(parts, limits.valueBytesMax, memory);
  if (start.length <= limits.valueBytesMax) {
    return start;
  }
  return resumed(start, parts, () => {
    freePart(raw, start);
    memory.release();
  });
}

/** Counts a call as the upload of a large value. Throws if the node has reached a limit. */
export function beginTransfer(call: Call): void {
  // The keyspace counts the chunks that it sends, but not the one that it fills.
  const refusal = call.becomeTransfer() ?? call.hold(streamBytes + largeLimits.chunkBytes);
  if (refusal !== null) {
    throw refusal;
  }
}

/** Reads until the body ends, or until more than `bytesMax` bytes have arrived. */
async function readStart(parts: Parts, bytesMax: number, memory: HeldPart): Promise<Buffer> {
  // A list of parts would need far more memory than is counted if they are tiny.
  let start = Buffer.alloc(0);
  let length = 0;
  while (length <= bytesMax) {
    const { value: part } = await parts.next();
    if (part === undefined) {
      break;
    }
    const refusal = memory.hold(formsOfBody * part.length);
    if (refusal !== null) {
      throw refusal;
    }
    if (length + part.length > start.length) {
      start = Buffer.concat([start], Math.max(length + part.length, 2 * length));
    }
    length += part.copy(start, length);
  }
  return length === start.length ? start : Buffer.concat([start], length);
}

/** Yields the whole body. Calls `free` after `start`, so that a long upload does not keep it. */
async function* resumed(start: Buffer, rest: Parts, free: () => void): Parts {
  yield start;
  free();
  yield* rest;
}
