import assert from "node:assert/strict";
import { test } from "node:test";
import { root } from "../tiers.ts";
import { readArchive, releasesWith } from "./archive.ts";
import { effectsOf, machineFor, type RecordedLog } from "./entries.ts";

const releases = releasesWith("entries");
assert.ok(releases.length > 0);

for (const release of releases) {
  test(`the log entries of ${release} give the same states and answers as in that release`, async () => {
    for (const [number, log] of readArchive<RecordedLog[]>(`${release}.entries`).entries()) {
      let at = 0;
      for (const effect of effectsOf(await machineFor(root, log), log)) {
        assert.equal(effect, log.effects[at++], `entry ${at} of the ${log.kind} log ${number}`);
      }
    }
  });
}
