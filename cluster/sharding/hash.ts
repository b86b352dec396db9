const prime1 = 0x9e3779b1;
const prime2 = 0x85ebca77;
const prime3 = 0xc2b2ae3d;
const prime4 = 0x27d4eb2f;
const prime5 = 0x165667b1;

/**
 * Minimum number of bytes for which a DataView is faster, even with the cost of creating it (300
 * bytes: 110 instead of 280 ns).
 */
const viewBytesMin = 96;

/**
 * Returns the xxHash32 of `bytes[start, end)` as an unsigned 32-bit number. The result must never
 * change, because positions on the ring and state digests depend on it. It is not a cryptographic
 * hash. Requests call this function more often than any other, so it takes the range as numbers:
 * hashing a key creates no objects. It is not taken from a library, because the client shares this
 * code and must always find the same shard as the nodes.
 *
 * Source: the xxHash specification, https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md.
 */
export function hash32(bytes: Uint8Array, seed = 0, start = 0, end: number = bytes.length): number {
  const length = end - start;
  // Complete stripes of 16 bytes are mixed in four lanes. The bytes after `at` are hashed as words
  // of four bytes, and the last bytes one by one.
  let at = start + (length & ~15);
  let hash: number;
  if (length < 16) {
    hash = seed + prime5;
  } else if (length < viewBytesMin) {
    hash = mixStripes(bytes, seed, start, at);
  } else {
    hash = mixStripesOfView(new DataView(bytes.buffer, bytes.byteOffset + start), seed, at - start);
  }
  hash = (hash + length) | 0;
  for (; at + 4 <= end; at += 4) {
    hash = Math.imul(rotate((hash + Math.imul(word(bytes, at), prime3)) | 0, 17), prime4);
  }
  for (; at < end; at++) {
    hash = Math.imul(rotate((hash + Math.imul(byte(bytes, at), prime5)) | 0, 11), prime1);
  }
  return avalanche(hash);
}

function mixStripes(bytes: Uint8Array, seed: number, start: number, end: number): number {
  let lane1 = (seed + prime1 + prime2) | 0;
  let lane2 = (seed + prime2) | 0;
  let lane3 = seed | 0;
  let lane4 = (seed - prime1) | 0;
  for (let at = start; at < end; at += 16) {
    lane1 = round(lane1, word(bytes, at));
    lane2 = round(lane2, word(bytes, at + 4));
    lane3 = round(lane3, word(bytes, at + 8));
    lane4 = round(lane4, word(bytes, at + 12));
  }
  return rotate(lane1, 1) + rotate(lane2, 7) + rotate(lane3, 12) + rotate(lane4, 18);
}

/**
 * Does the same as `mixStripes` with a DataView. One function for both, with an injected reader,
 * would be several times slower.
 */
function mixStripesOfView(view: DataView, seed: number, end: number): number {
  let lane1 = (seed + prime1 + prime2) | 0;
  let lane2 = (seed + prime2) | 0;
  let lane3 = seed | 0;
  let lane4 = (seed - prime1) | 0;
  for (let at = 0; at < end; at += 16) {
    lane1 = round(lane1, view.getInt32(at, true));
    lane2 = round(lane2, view.getInt32(at + 4, true));
    lane3 = round(lane3, view.getInt32(at + 8, true));
    lane4 = round(lane4, view.getInt32(at + 12, true));
  }
  return rotate(lane1, 1) + rotate(lane2, 7) + rotate(lane3, 12) + rotate(lane4, 18);
}

/** Makes every bit of the input affect every bit of the output. */
function avalanche(value: number): number {
  let hash = value;
  hash = Math.imul(hash ^ (hash >>> 15), prime2);
  hash = Math.imul(hash ^ (hash >>> 13), prime3);
  return (hash ^ (hash >>> 16)) >>> 0;
}

function round(lane: number, input: number): number {
  return Math.imul(rotate((lane + Math.imul(input, prime2)) | 0, 13), prime1);
}

function rotate(value: number, bits: number): number {
  return (value << bits) | (value >>> (32 - bits));
}

/** Returns four bytes as a little-endian number. */
function word(bytes: Uint8Array, at: number): number {
  return (
    byte(bytes, at) |
    (byte(bytes, at + 1) << 8) |
    (byte(bytes, at + 2) << 16) |
    (byte(bytes, at + 3) << 24)
  );
}

/** Returns the byte at a position inside the array. `?? 0` only satisfies the compiler. */
function byte(bytes: Uint8Array, at: number): number {
  return bytes[at] ?? 0;
}
