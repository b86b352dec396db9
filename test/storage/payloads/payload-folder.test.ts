import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, rm, truncate } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import { DataDirectory } from "../../../storage/directory/data-directory.ts";
import { referenceKey } from "../../../storage/payloads/back-references.ts";
import { temporaryDirectory } from "../../support/temporary.ts";
import { readRow, rowKey, smallLimits, writeRow } from "./rig.ts";

const damages = {
  missing: (file: string) => rm(file),
  "too short": (file: string) => truncate(file, 1500),
};

for (const [name, damage] of Object.entries(damages)) {
  test(`a single node refuses only the lost rows if a payload file is ${name}`, async (context) => {
    const path = await temporaryDirectory(context);
    const open = () =>
      DataDirectory.open({
        path,
        nodeId: NodeId("n1"),
        clusterId: null,
        payloadLimits: smallLimits,
      });
    const values = Array.from({ length: 10 }, () => randomBytes(1000));
    const first = await open();
    for (const [row, value] of values.entries()) {
      await writeRow(first.payloads, row, value);
    }
    await first.close();
    const second = await open();
    values.forEach((value, row) => assert.deepEqual(readRow(second.payloads, row), value));
    await second.close();
    const [file = ""] = await readdir(join(path, "payloads"));
    await damage(join(path, "payloads", file));
    const third = await open();
    context.after(() => third.close());
    const message = new RegExp(`${file} is damaged`);
    assert.throws(() => readRow(third.payloads, 1), { code: "corrupt", message });
    assert.deepEqual(readRow(third.payloads, 9), values[9]);
  });
}

test("a damaged back reference condemns the state once, not at every start", async (context) => {
  const path = await temporaryDirectory(context);
  const open = () =>
    DataDirectory.open({
      path,
      nodeId: NodeId("n1"),
      clusterId: null,
      peers: [NodeId("n2"), NodeId("n3")],
      payloadLimits: smallLimits,
    });
  const first = await open();
  await first.remember({ clusterId: "cluster" });
  await writeRow(first.payloads, 1, randomBytes(1000));
  // A compaction gives damaged bytes a valid block checksum, so only the seal shows them.
  const batch = first.levels.state.batch();
  batch.put(referenceKey(rowKey(1), { file: 1, offset: 0, length: 1000 }), Buffer.from("oops"));
  await batch.write(true);
  await first.close();
  const second = await open();
  assert.ok(second.damage.covers(rowKey(1)));
  await second.damage.settled();
  await second.close();
  const third = await open();
  await third.close();
  assert.deepEqual(third.damage.found, []);
});
