/* Writes a message of a watch whose events do not fit in memory. Without events, it is left out. */
import { type FrameChecks, prefixBytes } from "./grpc-pieces.ts";

/** Yields the encoded events, from the first one on. */
type Read<Piece> = () => AsyncIterable<Piece>;

/**
 * Appends the events to the frame `head`. A frame begins with its length, so they are read twice.
 * Unlike in `framePieces`, a failure leaves the frame short: a client would take a filled frame for
 * the whole revision, and resume after it.
 */
export async function* eventsInFrame(
  head: Buffer,
  read: Read<Uint8Array>,
  checks: FrameChecks,
): AsyncIterable<Uint8Array> {
  let bytesLeft = 0;
  for await (const piece of read()) {
    bytesLeft += piece.length;
    checks.checkSize(head.length - prefixBytes + bytesLeft);
  }
  if (bytesLeft === 0) {
    return;
  }
  head.writeUInt32BE(head.length - prefixBytes + bytesLeft, 1);
  yield head;
  for await (const piece of read()) {
    if ((bytesLeft -= piece.length) < 0) {
      break;
    }
    yield piece;
  }
  if (bytesLeft !== 0) {
    throw checks.changed();
  }
}

/** Inserts the events into the line `head` of the gateway. */
export async function* eventsInLine(
  head: Buffer,
  read: Read<readonly unknown[]>,
): AsyncIterable<Uint8Array> {
  const end = "}}\n";
  let before = `${head.toString().slice(0, -end.length)},"events":[`;
  for await (const events of read()) {
    if (events.length > 0) {
      yield Buffer.from(before + JSON.stringify(events).slice(1, -1));
      before = ",";
    }
  }
  if (before === ",") {
    yield Buffer.from(`]${end}`);
  }
}
