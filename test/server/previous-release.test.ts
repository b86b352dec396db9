import assert from "node:assert/strict";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { firstFeatureLevel, lowestServedLevel } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { LoneGroups } from "./lone-groups.ts";
import { recomputeDigest } from "../support/rows.ts";

/**
 * All files of a data directory that was written by commit 200dab4, the first release. Their
 * contents are in base64.
 */
const fixture = join(import.meta.dirname, "previous-directory.json");

test("a data directory of the first release is opened with all its keys", async (context) => {
  const path = await temporaryDirectory(context);
  const files = JSON.parse(await readFile(fixture, "utf8")) as Readonly<Record<string, string>>;
  for (const [name, content] of Object.entries(files)) {
    await mkdir(dirname(join(path, name)), { recursive: true });
    await writeFile(join(path, name), Buffer.from(content, "base64"));
  }
  const directory = await DataDirectory.open({
    path,
    nodeId: NodeId("n1"),
    clusterId: null,
  });
  const lone = await LoneGroups.reopen(directory.database, {}, directory.log);
  const { groups } = lone;
  context.after(async () => {
    await groups.multiRaft.stop();
    await directory.close();
  });
  assert.equal(directory.identity.featureLevel, lowestServedLevel);
  await lone.tick(100);
  assert.deepEqual(lone.fatal, []);
  assert.equal(groups.metaMachine?.map?.featureLevel, firstFeatureLevel);
  const machines = groups.metaMachine?.map.shards
    .map(({ id }) => groups.machine(id))
    .filter((m) => m !== null);
  assert.equal(machines.length, 2);
  const read = (key: string): string | undefined =>
    machines
      .map((machine) => machine.get(Buffer.from(key)))
      .filter((record) => record !== null)
      .map((record) => Buffer.from(record.value).toString())[0];
  assert.equal(read("greeting"), "hello from the previous release");
  for (let at = 1; at < 20; at++) {
    assert.equal(read(`key${at}`), `value${at}`);
  }
  assert.equal(read("key20"), undefined, "it was deleted");
  for (const machine of machines) {
    assert.equal(await recomputeDigest(machine), machine.digest);
  }
});
