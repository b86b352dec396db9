import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { newMachine, startNode } from "../support/daemon.ts";

test("a single process plans for its container, and warns of a higher budget", async (context) => {
  const machine = await newMachine(context);
  const [script, bytes] = [join(machine.folder, "container.mjs"), 600 * 2 ** 20];
  await writeFile(script, `process.constrainedMemory = () => ${bytes};`);
  const options = { env: { NODE_OPTIONS: `--import=${script}` } };
  const fitted = await startNode(machine, ["--data=a"], options);
  const output = await fitted.says(/node started/);
  assert.match(output, new RegExp(`memoryBudget=${bytes} `));
  assert.doesNotMatch(output, /too little memory/);
  const large = await startNode(machine, ["--data=b", "--memory-budget=1GiB"], options);
  await large.says(/too little memory: the limit is 600MiB/);
});
