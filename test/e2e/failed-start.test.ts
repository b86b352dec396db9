import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { launchFlotilla, runFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { freePorts } from "../../scripts/lib/free-ports.ts";

test("a node with continuous backup says why its start has failed, after it has read its map", async (context) => {
  const cwd = await temporaryDirectory(context);
  const port = await freePorts(2);
  const ports = [`--http-port=${port}`, `--peer-port=${port + 1}`];
  const words = [
    "start",
    "--data=data",
    "--backup-target=backups",
    "--backup-continuous",
    ...ports,
  ];
  const { child } = launchFlotilla(context, words, { cwd });
  await eventually("the node is ready", limits.settleMs, async () => {
    const answer = await fetch(`http://127.0.0.1:${port}/readyz`).catch(() => null);
    return answer?.ok || null;
  });
  child.kill("SIGTERM");
  await once(child, "close");
  // The node cannot record its next start, as on a full disk.
  await mkdir(join(cwd, "data/starts.new"));
  const { code, stdout, stderr } = await runFlotilla(words, { cwd });
  assert.notEqual(code, 0);
  assert.match(stdout + stderr, /the node could not start.*starts/);
  assert.match(stdout + stderr, /node stopped/);
});
