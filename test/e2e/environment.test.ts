import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { constants } from "node:fs";
import { test } from "node:test";
import { programs } from "../../client/cli/commands.ts";
import { launcher } from "../support/command.ts";

test("`flotilla start` hands its environment to the node", () => {
  const words = [launcher, "start", "--print-config"];
  const env = { ...process.env, FLOTILLA_ZONE: "from-variable" };
  assert.match(execFileSync(process.execPath, words, { env, encoding: "utf8" }), /from-variable/);
});

const skip = process.platform !== "linux" && "only Linux shows the flags of a pipe in /proc";

test("no command leaves the pipes of its shell non-blocking", { skip }, () => {
  const calls = [...Object.keys(programs).map((name) => `${name} --help`), "--help", "--version"];
  const flags = `grep -h ^flags /proc/$$/fdinfo/[012] | sed "s/^/$call /"`;
  const each = `for call; do "$NODE" "$LAUNCHER" $call; ${flags}; done`;
  const words = ["-c", `: | sh -c '${each}' sh "$@" 2>&1 | cat`, "sh", ...calls];
  const env = { ...process.env, NODE: process.execPath, LAUNCHER: launcher };
  const output = execFileSync("sh", words, { env, encoding: "utf8" });
  const pipes = [...output.matchAll(/^.* flags:\s+(\d+)$/gm)];
  assert.equal(pipes.length, 3 * calls.length);
  for (const [line, octal] of pipes) {
    assert.equal(Number.parseInt(octal, 8) & constants.O_NONBLOCK, 0, line);
  }
});
