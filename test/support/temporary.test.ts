import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { temporaryDirectory } from "./temporary.ts";

test("A temporary directory outlives the programs that the test starts later", async (context) => {
  let path = "";
  let existedAtStop = false;
  await context.test("a test with a program", async (own) => {
    path = await temporaryDirectory(own);
    own.after(() => (existedAtStop = existsSync(path)));
  });
  assert.equal(existedAtStop, true);
  assert.equal(existsSync(path), false);
});
