import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { closeSync, constants, openSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { freePorts } from "../support/cluster.ts";
import { type Daemon, type Machine, newMachine, startNode } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";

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

test("a start that fails leaves its pipe blocking for the next program", async (context) => {
  const { folder } = await newMachine(context);
  const script = '{ "$0" "$1" --tls-dir=absent; cat /proc/self/fdinfo/1; } 2>&1 | cat';
  const words = ["-c", script, process.execPath, join(root, "server/main.mjs")];
  const output = execFileSync("sh", words, { cwd: folder, encoding: "utf8" });
  assert.match(output, /certificate in absent/);
  const flags = /^flags:\s*(\d+)/m.exec(output)?.[1] ?? assert.fail(output);
  assert.equal(parseInt(flags, 8) & constants.O_NONBLOCK, 0);
});

/**
 * Makes every access to a folder wait. Returns a function that ends this, or null if the machine
 * cannot mount. Only a real mount can hang, so such a machine skips the test; `.ci/run` fails.
 */
function mountDead({ cleanUps }: Machine, folder: string): (() => void) | null {
  let device: number | null;
  try {
    // No server reads from the device.
    device = openSync("/dev/fuse", "r+");
  } catch {
    return null;
  }
  const unmount = (): void => {
    if (device !== null) {
      closeSync(device);
      device = null;
      spawnSync("umount", ["-lc", folder]);
    }
  };
  cleanUps.push(async () => unmount());
  const options = ["-ic", "-t", "fuse", "-o", "fd=3,rootmode=40000,user_id=0,group_id=0"];
  const stdio = ["ignore", "ignore", "ignore", device] as const;
  const { status } = spawnSync("mount", [...options, "dead", folder], { stdio: [...stdio] });
  return status === 0 ? unmount : null;
}

test("a node whose backup folder is dead at its start serves, and stops", async (context) => {
  const machine = await newMachine(context);
  const folder = join(machine.folder, "backups");
  await mkdir(folder);
  if (mountDead(machine, folder) === null) {
    return context.skip("needs FUSE and the right to mount");
  }
  const node = await startNode(machine, [`--backup-target=${folder}/f`, "--await-restore=false"]);
  await node.ready();
  node.child.kill("SIGTERM");
  assert.equal(await endOf(node), 0, node.output());
});

for (const count of [1, 2]) {
  test(`--processes=${count} serves through reloads with a dead key file`, async (context) => {
    const [machine, port] = [await newMachine(context), await freePorts(4)];
    const [folder, file] = [join(machine.folder, "keys"), join(machine.folder, "node.conf")];
    await mkdir(folder);
    await writeFile(join(folder, "secret"), "a".repeat(64));
    await writeFile(file, "FLOTILLA_CLUSTER_SECRET_FILE=keys/secret\n");
    const ports = [`--http-port=${port}`, `--peer-port=${port + 2}`];
    const node = await startNode(machine, [`--processes=${count}`, `--config=${file}`, ...ports]);
    await node.says(new RegExp(`(node started[^]*){${count}}`));
    const unmount = mountDead(machine, folder);
    if (unmount === null) {
      return context.skip("needs FUSE and the right to mount");
    }
    // More reloads than a process has threads for its files.
    for (let reloads = 1; reloads <= 20; reloads++) {
      node.child.kill("SIGHUP");
      await eventually(`reload ${reloads}`, limits.stepMs, async () => {
        return node.output().split(": reloading").length > reloads * count || null;
      });
    }
    await node.says(/none changed.*keys\/secret does not answer/);
    const signal = AbortSignal.timeout(limits.settleMs);
    const put = await fetch(`http://127.0.0.1:${port}/v1/kv/a`, {
      method: "PUT",
      body: "a",
      signal,
    });
    assert.equal(put.status, 201);
    unmount();
    node.child.kill("SIGHUP");
    await node.says(/reloaded the settings/);
    node.child.kill("SIGTERM");
    assert.equal(await endOf(node), 0, node.output());
  });
}
