import assert from "node:assert/strict";
import { cp, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { launcher } from "../support/command.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Creates a clone whose command imports a package that is not installed. */
async function cloneOf(context: TestContext) {
  const folder = await temporaryDirectory(context);
  const command = join(folder, "client/cli/flotilla.mjs");
  await cp(launcher, command);
  await writeFile(join(folder, "client/cli/main.ts"), 'import "not-installed";');
  return { command };
}

test("a clone without its dependencies says how to install them", async (context) => {
  const { command } = await cloneOf(context);
  const { code, stderr } = await run(process.execPath, [command]);
  assert.equal(code, 1);
  assert.match(stderr, /^flotilla needs its dependencies: run npm ci/);
});

test("a clone says so if Node.js may not strip types", async (context) => {
  const { command } = await cloneOf(context);
  const { code, stderr } = await run(process.execPath, ["--no-strip-types", command]);
  assert.equal(code, 1);
  assert.match(stderr, /must strip types/);
});
