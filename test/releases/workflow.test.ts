import assert from "node:assert/strict";
import { test } from "node:test";
import { pathOf, whyMissing } from "../ecosystem/support/programs.ts";
import { run } from "../ops/support/run.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";

test("actionlint accepts the workflows", { skip: whyMissing("actionlint") }, async () => {
  const ended = await run(pathOf("actionlint"), [], { cwd: root, timeoutMs: limits.settleMs });
  assert.equal(ended.code, 0, ended.stdout + ended.stderr);
});
