import assert from "node:assert/strict";
import { test } from "node:test";
import { DiskEstimate } from "../../client/cli/restore/disk-estimate.ts";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import { payloadLimits } from "../../storage/payloads/payload-limits.ts";

const gibibyte = 2 ** 30;

/** Returns the estimate for a GiB of values whose files have a fiftieth of that, in GiB. */
function estimate(type: "key" | "namespace_key", valueBytes: number): number {
  const room = new DiskEstimate();
  const record = { type, key: Buffer.from("k"), value: Buffer.alloc(valueBytes) } as BackupRecord;
  for (let bytes = 0; bytes < gibibyte; bytes += valueBytes) {
    room.add(record);
  }
  return room.bytes(gibibyte / 50) / gibibyte;
}

for (const type of ["key", "namespace_key"] as const) {
  test(`only values below the size of a payload count as compressed in a ${type}`, () => {
    const { payloadBytesMin } = payloadLimits;
    const [small, large] = [estimate(type, payloadBytesMin / 2), estimate(type, payloadBytesMin)];
    assert.ok(small > 0.2 && small < 0.4, `${small}`);
    assert.ok(large >= 1 && large < 1.1, `${large}`);
  });
}
