import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { flotillaWith } from "../support/command.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { type RecordedBackup, stateOf } from "./backup.ts";
import { Checkout } from "./checkout.ts";
import { unpack } from "./directory.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));
const names = readdirSync(recorded).filter((name) => name.endsWith(".backup.json"));
assert.ok(names.length > 0);

for (const name of names) {
  const release = name.replace(".backup.json", "");
  test(`a continuous backup of ${release} restores an earlier moment and the latest`, async (context) => {
    const text = await readFile(join(recorded, name), "utf8");
    const { files, key, moments } = JSON.parse(text) as RecordedBackup;
    const folder = await temporaryDirectory(context);
    await unpack(files, join(folder, "target"));
    await writeFile(join(folder, "key"), key);
    const flotilla = flotillaWith(folder, { FLOTILLA_BACKUP_KEY_FILE: "key" });
    assert.equal(moments.length, 2);
    for (const { at, state } of moments) {
      await checkout.run(await temporaryDirectory(context), async (url) => {
        const ended = await flotilla("restore", "target", `--at=${at}`, `--endpoints=${url}`);
        assert.equal(ended.code, 0, ended.stdout + ended.stderr);
        assert.deepEqual({ at, state: await stateOf(url) }, { at, state });
      });
    }
  });
}
