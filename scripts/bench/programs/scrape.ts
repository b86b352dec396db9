/**
 * Measures the processor time of one metrics scrape of a node with 64 shards, and of recording one
 * request. `--checkout` names another checkout, whose code the node runs.
 */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { Metrics } from "../../../server/telemetry/metrics.ts";
import { cpuSecondsOf } from "../measure.ts";
import { withFlotilla } from "../store.ts";

const { checkout } = parseArgs({ options: { checkout: { type: "string" } } }).values;
const shards = 64;
const rounds = 500;
const recordings = 200_000;

const metrics = new Metrics();
const startedMs = performance.now();
for (let count = 0; count < recordings; count += 1) {
  metrics.httpRequest("PUT", "/v1/kv/*", 200, 0.002);
}
const recordingUs = ((performance.now() - startedMs) * 1000) / recordings;

const directory = await mkdtemp(join(tmpdir(), "flotilla-scrape-"));
try {
  await withFlotilla({ directory, nodes: 1, shards, checkout }, async (store) => {
    const before = cpuSecondsOf([store]);
    let bytes = 0;
    for (let round = 0; round < rounds; round += 1) {
      bytes = (await (await fetch(`${store.urls[0]}/metrics`)).text()).length;
    }
    const scrapeMs = ((cpuSecondsOf([store]) - before) * 1000) / rounds;
    console.log(
      `scrape of ${shards} shards: mean ${scrapeMs.toFixed(2)} ms, ${bytes} bytes; ` +
        `recording a request: ${recordingUs.toFixed(2)} us`,
    );
  });
} finally {
  await rm(directory, { recursive: true, force: true });
}
