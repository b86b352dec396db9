import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { flotillaWith } from "../support/command.ts";
import { notInGate } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { readArchive, writeFiles } from "./archive.ts";
import { type RecordedBackup, stateOf } from "./backup.ts";
import { Checkout } from "./checkout.ts";
import { unpack } from "./directory.ts";
import { Trio } from "./killed.ts";
import type { Unfinished } from "./unfinished.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));
const names = readdirSync(recorded).filter((name) => name.endsWith(".backup.json"));
assert.ok(names.length > 0);

/** Writes the target of a backup into a folder. `restore` runs the command for a moment of it. */
async function unpacked(context: TestContext, name: string) {
  const text = await readFile(join(recorded, name), "utf8");
  const { files, key, moments } = JSON.parse(text) as RecordedBackup;
  const folder = await temporaryDirectory(context);
  await unpack(files, join(folder, "target"));
  await writeFile(join(folder, "key"), key);
  const flotilla = flotillaWith(folder, { FLOTILLA_BACKUP_KEY_FILE: "key" });
  const restore = async (url: string, { at, state }: RecordedBackup["moments"][number]) => {
    const ended = await flotilla("restore", "target", `--at=${at}`, `--endpoints=${url}`);
    assert.equal(ended.code, 0, ended.stdout + ended.stderr);
    assert.deepEqual({ at, state: await stateOf(url) }, { at, state });
  };
  assert.equal(moments.length, 2);
  return { moments, restore };
}

for (const name of names) {
  const release = name.replace(".backup.json", "");
  test(`a continuous backup of ${release} restores an earlier moment and the latest`, async (context) => {
    const { moments, restore } = await unpacked(context, name);
    for (const moment of moments) {
      await checkout.run(await temporaryDirectory(context), (url) => restore(url, moment));
    }
  });

  test(`a continuous backup of ${release} fills three nodes`, notInGate, async (context) => {
    const { moments, restore } = await unpacked(context, name);
    await using trio = await Trio.onFreePorts(await temporaryDirectory(context));
    await restore((await trio.serve(checkout))[0], moments[1]);
  });
}

// That release has no continuous backup, and those before it have only exports.
test("a backup of 0.2.0 fills three nodes", notInGate, async (context) => {
  const folder = await temporaryDirectory(context);
  const { files, state } = readArchive<Unfinished>("71e48ee9.restore");
  await writeFiles(files, folder);
  await using trio = await Trio.onFreePorts(folder);
  const [url] = await trio.serve(checkout);
  const ended = await flotillaWith(folder)("restore", "target", `--endpoints=${url}`);
  assert.equal(ended.code, 0, ended.stdout + ended.stderr);
  assert.deepEqual(await stateOf(url), state);
});
