import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { newCertificates } from "../support/certificates.ts";
import { freePorts } from "../support/cluster.ts";
import { type Machine, newMachine, startDaemon, startNode } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/** Starts the program that the Debian package runs, once the node has written its contact. */
async function waitToStop(machine: Machine, contact: string, seconds: number) {
  const isWritten = async () => existsSync(join(machine.folder, "run", contact)) || null;
  await eventually(contact, limits.settleMs, isWritten);
  return startDaemon(machine, ["server/wait-to-stop.ts", "run", `${seconds}`]);
}

test("a stop waits for a missing voter, but only up to its time limit", async (context) => {
  const [machine, port] = [await newMachine(context), await freePorts(3)];
  await mkdir(join(machine.folder, "run"));
  const founders = [0, 1, 2].map((at) => `n${at + 1}=127.0.0.1:${port + at}`).join();
  const start = (at: number, ...flags: string[]) =>
    startNode(machine, [
      ...[`--initial-cluster=${founders}`, `--node-id=n${at + 1}`, `--peer-port=${port + at}`],
      ...flags,
    ]);
  const nodes = [await start(0, "--runtime-dir=run"), await start(1), await start(2)];
  await Promise.all(nodes.map((node) => node.ready()));
  assert.equal(await (await waitToStop(machine, "n1.json", 60)).ended, 0);

  nodes[2]?.child.kill("SIGTERM");
  await nodes[2]?.ended;
  const patient = await waitToStop(machine, "n1.json", 120);
  await patient.says(/can spare this machine: shard \d+: .* only n2 would be left/);
  assert.equal(await (await waitToStop(machine, "n1.json", 2)).ended, 1);
  assert.equal(patient.child.exitCode, null);
  await start(2);
  assert.equal(await patient.ended, 0);
});

test("a machine that is the whole cluster stops at once, also with TLS and tokens", async (context) => {
  const [machine, port] = [await newMachine(context), await freePorts(4)];
  const { folder } = await newCertificates(context, ["n1"], 2);
  await mkdir(join(machine.folder, "run"));
  await writeFile(join(machine.folder, "first"), "a".repeat(32));
  await startNode(machine, [
    ...["--processes=2", `--http-port=${port}`, `--peer-port=${port + 2}`, "--runtime-dir=run"],
    ...[`--tls-dir=${folder}/n1`, "--bootstrap-token-file=first"],
  ]);
  const program = await waitToStop(machine, "n1.2.json", 60);
  assert.equal(await program.ended, 0, program.output());
});
