import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { closeSync, openSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { freePorts } from "../support/cluster.ts";
import { type Daemon, type Machine, newMachine, startNode } from "../support/daemon.ts";
import { limits } from "../support/limits.ts";

/** Returns a variable with which a thread of each process waits for ever, as in a dead mount. */
async function withStuckThread({ folder }: Machine): Promise<NodeJS.ProcessEnv> {
  const [pipe, script] = [join(folder, "pipe"), join(folder, "stuck.mjs")];
  execFileSync("mkfifo", [pipe]);
  await writeFile(script, `import { open } from "node:fs"; open("${pipe}", () => {});`);
  return { NODE_OPTIONS: `--import=${script}` };
}

function endOf({ ended }: Daemon): Promise<unknown> {
  return Promise.race([ended, delay(limits.settleMs, "still runs", { ref: false })]);
}

describe("with a thread that never returns", () => {
  for (const count of [1, 2]) {
    test(`SIGTERM ends --processes=${count} with 0`, async (context) => {
      const [machine, port] = [await newMachine(context), await freePorts(4)];
      const flags = [`--processes=${count}`, `--http-port=${port}`, `--peer-port=${port + 2}`];
      const node = await startNode(machine, flags, { env: await withStuckThread(machine) });
      await node.says(new RegExp(`(node started[^]*){${count}}`));
      node.child.kill("SIGTERM");
      assert.equal(await endOf(node), 0, node.output());
      assert.match(node.output(), /node stopped/);
    });
  }

  test("a start that fails ends with its code and its reason", async (context) => {
    const machine = await newMachine(context);
    const env = await withStuckThread(machine);
    const node = await startNode(machine, ["--tls-dir=absent"], { env, isManaged: true });
    assert.equal(await endOf(node), 2);
    assert.match(node.output(), /certificate in absent/);
  });
});

test("a node whose backup folder is dead at its start serves, and stops", async (context) => {
  const machine = await newMachine(context);
  const folder = join(machine.folder, "backups");
  await mkdir(folder);
  // Only a real mount can hang. A machine that cannot make one skips this test; `.ci/run` fails.
  let device: number;
  try {
    device = openSync("/dev/fuse", "r+");
  } catch {
    return context.skip("needs root and FUSE");
  }
  // No server reads from the device, so every access to the folder waits.
  machine.cleanUps.push(async () => (closeSync(device), spawnSync("umount", ["-lc", folder])));
  const options = ["-ic", "-t", "fuse", "-o", "fd=3,rootmode=40000,user_id=0,group_id=0"];
  const stdio = ["ignore", "ignore", "ignore", device] as const;
  if (spawnSync("mount", [...options, "dead", folder], { stdio: [...stdio] }).status !== 0) {
    return context.skip("needs the right to mount");
  }
  const node = await startNode(machine, [`--backup-target=${folder}/f`]);
  await node.ready();
  node.child.kill("SIGTERM");
  assert.equal(await endOf(node), 0, node.output());
});
