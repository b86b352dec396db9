import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Client, pathOf } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const valueBytes = 64 * 1024;
const keyCount = 40;

async function filesIn(folder: string) {
  const paths = (await readdir(folder)).map((name) => join(folder, name));
  const sizes = await Promise.all(paths.map(async (path) => (await stat(path)).size));
  const bytes = sizes.reduce((sum, size) => sum + size, 0);
  return { bytes, largest: paths[sizes.indexOf(Math.max(...sizes))] ?? "" };
}

async function flipBits(path: string): Promise<void> {
  const bytes = await readFile(path);
  for (let at = 1000; at < bytes.length; at += valueBytes / 2) {
    bytes.writeUInt8(bytes.readUInt8(at) ^ 1, at);
  }
  await writeFile(path, bytes);
}

test("large values are stored once, and a node repairs its damaged payload files", async (context) => {
  const told: string[] = [];
  const { cluster, urls, directory } = await startCluster(context, {
    shards: 2,
    onLine: (_, line) => void (line.includes("damaged") && told.push(line)),
  });
  const client = new Client(urls);
  const values = Array.from({ length: keyCount }, () =>
    randomBytes(valueBytes / 2).toString("hex"),
  );
  for (const [key, body] of values.entries()) {
    const answer = await client.sendUntilAnswered(0, pathOf(`k${key}`), { method: "PUT", body });
    assert.ok(answer.status < 300, answer.text);
  }
  /** Returns null if the node still lacks a key. A wrong value fails the test. */
  const hasAll = async (node: number): Promise<true | null> => {
    for (const [key, value] of values.entries()) {
      const path = `${pathOf(`k${key}`)}?consistency=stale`;
      const { status, text } = await client.sendUntilAnswered(node, path, {});
      if (status === 404) {
        return null;
      }
      assert.ok(text === value, `k${key}`);
    }
    return true;
  };
  for (const [node, damage] of [flipBits, rm].entries()) {
    const id = `n${node + 1}`;
    const folder = join(directory, id, "payloads");
    await eventually(`${id} has all values`, limits.settleMs, () => hasAll(node));
    await cluster.stop(id);
    const { bytes, largest } = await filesIn(folder);
    assert.ok(bytes >= keyCount * valueBytes && bytes < 1.5 * keyCount * valueBytes, `${bytes}`);
    await damage(largest);
    await cluster.restart(id);
    await cluster.ready(limits.settleMs);
    await eventually(`${id} is repaired`, limits.settleMs, async () => {
      const isTold = told.some((line) => line.includes(largest));
      return isTold && !existsSync(join(directory, id, "damaged")) ? hasAll(node) : null;
    });
  }
});
