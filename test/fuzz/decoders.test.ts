import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { seed } from "../support/seed.ts";
import { checkMutations, checkRoundTrip } from "./fuzz.ts";
import { peerDecoders } from "./peer-decoders.ts";
import { storageDecoders } from "./storage-decoders.ts";
import { textDecoders } from "./text-decoders.ts";

const runs = Number(process.env["FUZZ_RUNS"] ?? 3000);

describe(`Everything that comes from a disk or a network (SEED=${seed})`, async () => {
  for (const decoder of [...storageDecoders, ...peerDecoders, ...textDecoders]) {
    test(`${decoder.name} survives encoding and decoding`, async () => {
      await checkRoundTrip(decoder, runs / 10, seed);
    });

    test(`${decoder.name} with changed bytes is decoded or refused`, async () => {
      const refusals = await checkMutations(decoder, runs, seed);
      assert.ok(refusals > runs / 50, `only ${refusals} of ${runs} samples were refused`);
    });
  }
});
