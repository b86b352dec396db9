import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import promises, { rm, utimes, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { basename, join } from "node:path";
import { test } from "node:test";
import { DirectorySize, sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("a node asks only once for the size of each complete table", async (context) => {
  const folder = await temporaryDirectory(context);
  for (const name of ["1.ldb", "2.ldb", "3.log", "4.ldb"]) {
    await writeFile(join(folder, name), randomBytes(10_000));
  }
  for (const name of ["1.ldb", "2.ldb", "3.log"]) {
    await utimes(join(folder, name), 0, 0);
  }
  const size = new DirectorySize(folder);
  const before = await size.measure();
  await rm(join(folder, "2.ldb"));
  const expected = await sizeOfFiles(folder);
  const { mock } = context.mock.method(promises, "stat");
  syncBuiltinESMExports();
  context.after(syncBuiltinESMExports);
  assert.equal(await size.measure(), expected);
  assert.ok(expected < before);
  const asked = mock.calls.map((call) => basename(call.arguments[0]));
  assert.deepEqual(asked.sort(), ["3.log", "4.ldb"]);
});
