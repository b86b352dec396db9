import assert from "node:assert/strict";
import * as fc from "fast-check";
import { Prng } from "../support/prng.ts";
import { comparable } from "../support/comparable.ts";
import { mutate } from "./mutate.ts";

/** A decoder of data from a disk or a network, with everything that its test needs. */
export interface Decoder {
  readonly name: string;
  readonly any: fc.Arbitrary<unknown>;
  readonly encode: (value: unknown) => Uint8Array;
  /**
   * Returns the decoded value. Returns `refused` if the decoder reports invalid data by its result
   * instead of an error.
   */
  readonly decode: (bytes: Buffer) => unknown;
  /** Returns whether this error is the documented error for invalid data. */
  readonly isTyped: (error: unknown) => boolean;
}

/** Result of `decode` if the decoder reports invalid data without throwing an error. */
export const refused = Symbol("refused");

/** Creates a `Decoder`. Checks that the types of `any` and `encode` fit together. */
export function decoder<T>(line: {
  readonly name: string;
  readonly any: fc.Arbitrary<T>;
  readonly encode: (value: T) => Uint8Array;
  readonly decode: (bytes: Buffer) => unknown;
  readonly isTyped?: (error: unknown) => boolean;
}): Decoder {
  const { name, any, decode, isTyped = () => false } = line;
  // The cast is safe, because tests pass only values of `any` to `encode`.
  return { name, any, encode: (value) => line.encode(value as T), decode, isTyped };
}

/** Maximum time for decoding one sample of a few kilobytes. It is generous, for slow machines. */
const decodeMsMax = 2000;

/** Checks that random values are the same after they were encoded and decoded. */
export async function checkRoundTrip(
  { any, encode, decode }: Decoder,
  runs: number,
  seed: number,
): Promise<void> {
  for (const value of await fc.sample(any, { numRuns: runs, seed })) {
    assert.deepEqual(comparable(decode(Buffer.from(encode(value)))), comparable(value));
  }
}

/**
 * Decodes samples with random changes. Each must lead to a value, to `refused` or to the documented
 * error within a short time. Returns the number of samples that were refused.
 */
export async function checkMutations(
  decoder: Decoder,
  runs: number,
  seed: number,
): Promise<number> {
  const random = new Prng(seed);
  const samples = (await fc.sample(decoder.any, { numRuns: 200, seed })).map(decoder.encode);
  let count = 0;
  for (let run = 0; run < runs; run++) {
    const bytes = mutate(random.pick(samples), random.pick(samples), random);
    const startedMs = performance.now();
    count += isRefused(decoder, bytes) ? 1 : 0;
    const tookMs = performance.now() - startedMs;
    assert.ok(tookMs < decodeMsMax, `${tookMs} ms for ${bytes.toString("hex")}`);
  }
  return count;
}

function isRefused({ decode, isTyped, name }: Decoder, bytes: Buffer): boolean {
  try {
    return decode(bytes) === refused;
  } catch (error) {
    const what = error instanceof Error ? error.stack : String(error);
    assert.ok(isTyped(error), `${name} from ${bytes.toString("hex")} threw ${what}`);
    return true;
  }
}
