import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../support/temporary.ts";

const script = join(import.meta.dirname, "../../deploy/kubernetes/restart.sh");

/** Stands in for kubectl. The set has five pods, and `STATUS` is the result of its rollout. */
const kubectl = `#!/bin/sh
[ "$1" != get ] || exec echo 5
echo "$*" >> calls
[ "$2" != status ] || exit "$STATUS"
`;

test("restart.sh begins a rollout, and ends with its result", async (t) => {
  const cwd = await temporaryDirectory(t);
  writeFileSync(join(cwd, "kubectl"), kubectl, { mode: 0o755 });
  const restart = (STATUS: string, ...args: string[]): number | null => {
    const env = { PATH: `${cwd}:/usr/bin:/bin`, TRIES: "3", STATUS };
    return spawnSync("sh", [script, ...args], { cwd, env }).status;
  };
  assert.deepEqual([restart("0", "test"), restart("1")], [0, 1]);
  assert.deepEqual(readFileSync(join(cwd, "calls"), "utf8").trim().split("\n"), [
    "rollout restart statefulset/flotilla --namespace=test",
    "rollout status statefulset/flotilla --namespace=test --timeout=30s",
    "rollout restart statefulset/flotilla",
    "rollout status statefulset/flotilla --timeout=30s",
  ]);
});
