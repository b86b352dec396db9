/** Minimum size of one report. Smaller amounts are added up, so that few buffers are needed. */
const reportBytesMin = 256 * 1024;

/** V8 frees the objects in such a registry only in a full collection. */
const untilFullCollection = new FinalizationRegistry(() => {});
let unreportedBytes = 0;

/**
 * Tells V8 about memory that LevelDB's binding frees only in the next full collection. V8 does not
 * know this memory, so it piles up between two collections. A client that lists a large value
 * drives a node to 2,118 MiB without this function, and to 365 MiB with it.
 *
 * JavaScript cannot report memory directly. So this function allocates a buffer of the same size
 * and lifetime, which V8 counts. Nothing is written to the buffer.
 */
export function reportNativeGarbage(bytes: number): void {
  unreportedBytes += bytes;
  if (unreportedBytes >= reportBytesMin) {
    untilFullCollection.register(Buffer.allocUnsafeSlow(unreportedBytes), null);
    unreportedBytes = 0;
  }
}
