import { once } from "node:events";
import { status, type ServerReadableStream, type sendUnaryData } from "@grpc/grpc-js";
import { InvariantViolation } from "../assert.ts";
import { messageOf } from "../errors.ts";
import { ReceiverBusy, type SnapshotHeader } from "../multiraft/interfaces/transport.ts";
import { type DialOptions, openClient, reasonOf } from "./dial.ts";
import { openMetadata } from "./handshake.ts";
import type { TransportLimits } from "./limits.ts";
import { peerMethods, type SnapshotPart, type SnapshotResult } from "./peer-proto.ts";
import { WireError } from "./wire.ts";

/**
 * Thrown when the transport cannot listen, or when a snapshot or a Hello call fails. The message
 * says why. `cause` is the original error.
 */
export class TransportError extends Error {
  override readonly name = "TransportError";
}

interface SendSnapshotOptions extends DialOptions {
  readonly header: SnapshotHeader;
  readonly chunks: AsyncIterable<Uint8Array>;
  readonly signal: AbortSignal;
}

/**
 * Sends a snapshot over a connection of its own, so that frames never wait behind it. Reads
 * `chunks` only as fast as the receiver accepts them. Returns the receiver's answer.
 *
 * @throws ReceiverBusy or TransportError
 */
export async function sendSnapshot(options: SendSnapshotOptions): Promise<number> {
  const { address, own, target, credentials, limits, signal } = options;
  signal.throwIfAborted();
  const client = openClient(address, { from: own.nodeId, to: target }, credentials, limits);
  const { path, requestSerialize, responseDeserialize } = peerMethods.snapshot;
  const answered = Promise.withResolvers<number>();
  const call = client.makeClientStreamRequest(
    path,
    requestSerialize,
    responseDeserialize,
    openMetadata(own, target),
    (error, result) => {
      if (error === null) {
        answered.resolve(result?.bytes ?? 0);
      } else {
        const isBusy = error.code === status.ALREADY_EXISTS;
        const message = `snapshot to ${target}: ${reasonOf(error.details)}`;
        answered.reject(new (isBusy ? ReceiverBusy : TransportError)(message, { cause: error }));
      }
    },
  );
  answered.promise.catch(() => {});
  const cancel = () => call.cancel();
  const stall = new StallTimer(limits.snapshotStallMs, cancel);
  signal.addEventListener("abort", cancel);
  try {
    call.write({ type: "header", header: options.header });
    for await (const part of dataParts(options.chunks, limits.snapshotChunkBytesMax)) {
      signal.throwIfAborted();
      stall.moved();
      if (!call.write(part)) {
        await Promise.race([once(call, "drain"), answered.promise]);
      }
    }
    stall.moved();
    call.write({ type: "end" });
    call.end();
    return await answered.promise;
  } finally {
    stall.clear();
    signal.removeEventListener("abort", cancel);
    call.cancel();
    client.close();
  }
}

interface ReceiveSnapshotOptions {
  readonly call: ServerReadableStream<SnapshotPart, SnapshotResult>;
  readonly answer: sendUnaryData<SnapshotResult>;
  readonly limits: TransportLimits;
  /** Aborts when this node stops. */
  readonly signal: AbortSignal;
  readonly handle: (header: SnapshotHeader, chunks: AsyncIterable<Uint8Array>) => Promise<number>;
}

/** Receives one snapshot from a verified sender. Answers the call even if the transfer fails. */
export async function receiveSnapshot(options: ReceiveSnapshotOptions): Promise<void> {
  const { call, answer, limits, signal, handle } = options;
  const giveUp = (why: string) => call.destroy(new TransportError(why));
  const stall = new StallTimer(limits.snapshotStallMs, () =>
    giveUp("the snapshot transfer has stalled"),
  );
  const onStop = () => giveUp("the receiver is stopping");
  signal.addEventListener("abort", onStop);
  try {
    const parts: AsyncIterator<SnapshotPart> = call[Symbol.asyncIterator]();
    const first = await parts.next();
    if (first.done === true || first.value.type !== "header") {
      throw new WireError("a snapshot begins with its header");
    }
    answer(null, { bytes: await handle(first.value.header, receivedChunks(parts, stall)) });
  } catch (error) {
    if (error instanceof InvariantViolation) {
      throw error;
    }
    const code = error instanceof ReceiverBusy ? status.ALREADY_EXISTS : status.ABORTED;
    answer({ code, details: messageOf(error) });
  } finally {
    stall.clear();
    signal.removeEventListener("abort", onStop);
  }
}

async function* dataParts(
  chunks: AsyncIterable<Uint8Array>,
  bytesMax: number,
): AsyncGenerator<SnapshotPart> {
  for await (const chunk of chunks) {
    for (let start = 0; start < chunk.length; start += bytesMax) {
      yield { type: "data", data: chunk.subarray(start, start + bytesMax) };
    }
  }
}

async function* receivedChunks(
  parts: AsyncIterator<SnapshotPart>,
  stall: StallTimer,
): AsyncGenerator<Uint8Array> {
  for (;;) {
    stall.moved();
    const next = await parts.next();
    if (next.done === true) {
      throw new TransportError("the sender has cancelled the snapshot transfer");
    }
    if (next.value.type === "end") {
      return;
    }
    if (next.value.type !== "data") {
      throw new WireError("a snapshot has one header");
    }
    yield next.value.data;
  }
}

/** Calls `onStall` if `moved` is not called for `stallMs`. */
class StallTimer {
  readonly #timer: NodeJS.Timeout;

  constructor(stallMs: number, onStall: () => void) {
    this.#timer = setTimeout(onStall, stallMs);
  }

  moved(): void {
    this.#timer.refresh();
  }

  clear(): void {
    clearTimeout(this.#timer);
  }
}
