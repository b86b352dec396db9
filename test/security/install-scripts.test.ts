import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  checkInstallScripts,
  knownInstallScripts,
  type LockFile,
  packagesWithInstallScript,
} from "../../scripts/release/install-scripts.ts";

const text = readFileSync(new URL("../../package-lock.json", import.meta.url), "utf8");

test("no locked package has an install script that reports to a third party", () => {
  const found = packagesWithInstallScript(JSON.parse(text) as LockFile);
  assert.deepEqual(found, Object.keys(knownInstallScripts).sort());
});

test("an unknown install script is refused, also in a nested or renamed package", () => {
  for (const packages of [
    { "node_modules/@scarf/scarf": { hasInstallScript: true } },
    { "node_modules/node/node_modules/@scarf/scarf": { hasInstallScript: true } },
    { "node_modules/protobufjs": { name: "@scarf/scarf", hasInstallScript: true } },
  ] as LockFile["packages"][]) {
    assert.throws(() => checkInstallScripts({ packages }), /install scripts: @scarf\/scarf\./);
  }
});

test("the lock file names no registry, so npm asks only the one that the user has chosen", () => {
  assert.equal(/"resolved": .*/.exec(text)?.[0], undefined);
});
