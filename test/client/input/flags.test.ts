import assert from "node:assert/strict";
import { test } from "node:test";
import { Input } from "../../../client/cli/base/input.ts";
import { minRevisionOf } from "../../../client/cli/base/min-revision.ts";

test("a wrong number names its option as it is typed", () => {
  const input = new Input([], { minRevision: "-1" });
  assert.throws(() => minRevisionOf(input), { message: /^--min-revision must be a whole number/ });
});
