import { frameBytesAt, isFailure, lengthBytes } from "./records/records.ts";

/** The manifest's name if a backup lacks damaged keys, so that it does not count as complete. */
export const partialManifestFile = "manifest.partial.json";

/**
 * Lets a backup of a damaged cluster be stored. Its stream has a failure frame just before `end`,
 * so that ordinary readers refuse it. This removes that frame and passes its text to `onLoss`.
 * Other streams are unchanged.
 */
export async function* acceptingLoss(
  stream: AsyncIterable<Uint8Array>,
  onLoss: (sentences: string) => void,
): AsyncGenerator<Uint8Array> {
  /** The beginning of a frame whose type is not known yet, or all bytes from a failure on. */
  let held = Buffer.alloc(0);
  /** Offset of the next frame from the beginning of `held`. */
  let at = 0;
  try {
    for await (const chunk of stream) {
      const input = Buffer.concat([held, chunk]);
      while (at + lengthBytes < input.length && !isFailure(input, at)) {
        at += frameBytesAt(input, at);
      }
      const passed = Math.min(at, input.length);
      held = input.subarray(passed);
      at -= passed;
      yield input.subarray(0, passed);
      const end = held.subarray(frameBytesAt(held, 0));
      if (end.length > lengthBytes && end.length >= frameBytesAt(end, 0)) {
        onLoss(held.toString("utf8", lengthBytes + 1, held.length - end.length));
        yield end.subarray(0, frameBytesAt(end, 0));
        return;
      }
    }
  } catch (error) {
    // The reader must see the sender's reason before the broken connection.
    yield held;
    throw error;
  }
  yield held;
}
