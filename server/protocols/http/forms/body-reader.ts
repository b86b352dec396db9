import { Buffer } from "node:buffer";
import type { FastifyRequest } from "fastify";
import { ServiceError } from "../../../base/api/errors.ts";
import { codingOf, decodedParts, decoderBytes } from "./body-coding.ts";
import { BodyDigests, hasDigest } from "./digests.ts";
import { IncomingMessage } from "../../shared/node-http.ts";

/** Maximum size of a body that needs no counting, because `requestBytes` covers it. */
const freeBytes = 8 * 1024;
/**
 * Estimated memory per byte of a body. A body exists in several copies: as received bytes, as a
 * command, and as a message to the shard's leader.
 */
export const formsOfBody = 4;
/** Minimum size of a part whose memory is freed at once. */
const largePartBytes = 16 * 1024;
/** Number of bytes of a large body that are read in one slice. */
const sliceBytes = 512 * 1024;

/** Maximum size of a body, and the error for a larger one. */
export interface BodyLimit {
  readonly bytesMax: number;
  readonly refusal: () => ServiceError;
}

type Done = (error: Error | null, body?: Buffer) => void;

/**
 * Reads the body of a request, and decompresses it if necessary. Calls `done` once: with the body,
 * or with an error if the body is too large, does not arrive completely, or has another digest.
 */
export function readBody(request: FastifyRequest, limit: BodyLimit, done: Done): void {
  const { headers, raw } = request;
  const coding = codingOf(headers);
  const digests = hasDigest(headers) ? new BodyDigests(headers) : null;
  if (coding === null && digests === null) {
    receive(request, limit, done);
    return;
  }
  const checked = async (body: Buffer): Promise<Buffer> => {
    digests?.update(body);
    digests?.verify(raw.trailers);
    return coding === null || body.length === 0 ? body : decode(request, limit, body, coding);
  };
  receive(request, limit, (error, body) => {
    if (body === undefined) {
      done(error);
    } else {
      checked(body).then((decoded) => done(null, decoded), done);
    }
  });
}

/** Decompresses a body in slices. The result has the same limits as a body that was sent plain. */
async function decode(
  { exchange }: FastifyRequest,
  { bytesMax, refusal }: BodyLimit,
  body: Buffer,
  coding: string,
): Promise<Buffer> {
  const memory = exchange.part();
  const hold = (bytes: number): void => {
    const error = memory.hold(bytes);
    if (error !== null) {
      throw error;
    }
  };
  let length = 0;
  hold(decoderBytes);
  const parts: Buffer[] = [];
  for await (const part of decodedParts([body], coding)) {
    length += part.length;
    if (length > bytesMax) {
      throw refusal();
    }
    hold(formsOfBody * part.length);
    parts.push(part);
    await exchange.nextSlice();
    if (!exchange.isOpen) {
      throw new ServiceError("bad_request", "the client has disconnected");
    }
  }
  // The compressed bytes have been charged already.
  exchange.meter?.countIn(Math.max(0, length - body.length));
  return Buffer.concat(parts, length);
}

/**
 * Receives the bytes of a body. A client that waits for `100 Continue` gets it only here, when the
 * head of its request has passed all checks.
 *
 * Each part of the body counts for the memory limit of the client when it arrives. A client
 * therefore uses its limit only for bytes that it has sent, not for the length that it has
 * announced. Large bodies are read in slices, between other requests. Otherwise one iteration of
 * the event loop would read all bodies that have arrived.
 */
function receive(
  { raw, headers, exchange }: FastifyRequest,
  { bytesMax, refusal }: BodyLimit,
  done: Done,
): void {
  const announced = Number(headers["content-length"]);
  if (announced > bytesMax) {
    done(refusal());
    return;
  }
  if (headers.expect !== undefined) {
    exchange.askForBody();
  }
  const isFree = announced <= freeBytes;
  // Node ends a request that announces no body at once, and emits no events for it.
  if ((isFree && raw.complete) || raw.readableEnded) {
    // The request can still be refused until the next tick; see `BrokenRequests`.
    const body: Buffer = raw.read() ?? Buffer.alloc(0);
    exchange.meter?.countIn(body.length);
    process.nextTick(done, null, body);
    return;
  }
  const parts: Buffer[] = [];
  const memory = exchange.part();
  let length = 0;
  let sliceEnd = largePartBytes;
  let isOver = false;
  const end = (error: Error | null): void => {
    if (!isOver) {
      isOver = true;
      // A single part that has a buffer of its own needs no copy.
      const whole = error === null && parts[0]?.buffer.byteLength === length && parts.length === 1;
      done(error, whole ? parts.pop() : error === null ? Buffer.concat(parts, length) : undefined);
      parts.forEach((part) => freePart(raw, part));
      parts.length = 0;
    }
  };
  raw.on("data", (part: Buffer) => {
    if (isOver || !exchange.isOpen) {
      return;
    }
    length += part.length;
    exchange.meter?.countIn(part.length);
    const error =
      length > bytesMax ? refusal() : isFree ? null : memory.hold(formsOfBody * part.length);
    if (error !== null) {
      memory.release();
      end(error);
      return;
    }
    parts.push(part);
    if (length > sliceEnd && length !== announced) {
      sliceEnd = length + sliceBytes;
      exchange.pauseBody();
    }
  });
  raw.on("end", () => {
    // Otherwise the request was already answered, for example with 408, and parts are missing.
    if (exchange.isOpen) {
      end(null);
    }
  });
  raw.on("error", (cause) => {
    end(new ServiceError("bad_request", "the body did not arrive completely", { cause }));
  });
}

/**
 * Frees the memory of a large part of a request's body. The part is empty afterwards.
 *
 * The garbage collector would free it later. Until then, thousands of parts can accumulate. They
 * cause full collections, and the allocator does not return such small pieces to the system.
 */
export function freePart(request: object, { buffer, byteLength }: Buffer): void {
  // Requests that tests inject do not own their parts.
  const isOwned = request instanceof IncomingMessage && byteLength === buffer.byteLength;
  if (isOwned && byteLength >= largePartBytes) {
    (buffer as ArrayBuffer).transfer(0);
  }
}
