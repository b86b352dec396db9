import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, rm, truncate } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../../cluster/types.ts";
import { DataDirectory } from "../../../storage/directory/data-directory.ts";
import { temporaryDirectory } from "../../support/temporary.ts";
import { readRow, smallLimits, writeRow } from "./rig.ts";

const damages = {
  missing: (file: string) => rm(file),
  "too short": (file: string) => truncate(file, 1500),
};

for (const [name, damage] of Object.entries(damages)) {
  test(`a single node refuses to start if a payload file is ${name}`, async (context) => {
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
    await assert.rejects(open(), { code: "corrupt", message: new RegExp(`${file} is damaged`) });
  });
}
