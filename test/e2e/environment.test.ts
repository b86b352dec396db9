import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { launcher } from "../support/command.ts";

/** Behaves like Node.js 22.18, whose `execve` passes no variables by default. */
const oldExecve = `const { execve } = process;
  process.execve = (file, words, env = {}) => execve(file, words, env);`;

test("`flotilla start` hands its environment to the node, also on Node.js 22.18", () => {
  const preload = `--import=data:text/javascript,${encodeURIComponent(oldExecve)}`;
  const words = [preload, launcher, "start", "--print-config"];
  const env = { ...process.env, FLOTILLA_ZONE: "from-variable" };
  assert.match(execFileSync(process.execPath, words, { env, encoding: "utf8" }), /from-variable/);
});
