/** Most keys that one take returns. */
export const takenKeysMax = 100;
/** Size above which a take returns no further key. */
const takenBytesMax = 256 * 1024;

/** Returns the first keys that fit into the answer to one take. The first one always does. */
export function firstTaken<Key>(
  keys: readonly Key[],
  bytesOf: (key: Key) => number,
): readonly Key[] {
  let bytes = 0;
  const tooMany = keys.findIndex((key) => (bytes += bytesOf(key)) > takenBytesMax);
  return tooMany < 0 ? keys : keys.slice(0, Math.max(1, tooMany));
}
