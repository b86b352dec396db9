import assert from "node:assert/strict";
import { test } from "node:test";
import { obstaclesOf } from "../../client/cli/health/status.ts";
import { verdictOf } from "../../cluster/health/verdict.ts";

test("status --wait waits for nothing in a healthy standby", () => {
  const standby = { code: "standby", severity: "notice", detail: "", next: "" } as const;
  const behind = { ...standby, code: "standby_behind", severity: "problem" } as const;
  assert.equal(obstaclesOf(verdictOf([standby])), "");
  assert.equal(obstaclesOf(verdictOf([standby, behind])), "standby_behind");
});
