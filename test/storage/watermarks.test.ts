import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { WatermarkFiles } from "../../storage/directory/watermarks.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const [n1, n2] = [NodeId("n1"), NodeId("n2")];
const at = (turn: number) => ({ instanceId: "i", rewinds: 0, incarnation: 7, turn });

test("starts and watermarks survive, and a damaged line loses only its own peer", async (context) => {
  const directory = await temporaryDirectory(context);
  const files = await WatermarkFiles.open(directory);
  assert.deepEqual([files.starts, files.seen.size], [null, 0]);
  const starts = { instanceId: "i", rewinds: 1, list: [[7, 3] as const], missed: at(9) };
  await files.saveStarts(starts);
  files.note(n1, at(100_000));
  files.note(n2, at(5));
  files.note(n1, at(6));
  await files.close();

  const again = await WatermarkFiles.open(directory);
  await again.close();
  assert.deepEqual(again.starts, starts);
  assert.deepEqual(Object.fromEntries(again.seen), { n1: at(6), n2: at(5) });

  const path = join(directory, "seen");
  await writeFile(path, (await readFile(path, "utf8")).replace('"turn":6', '"turn":8'));
  const startsPath = join(directory, "starts");
  await writeFile(startsPath, (await readFile(startsPath, "utf8")).replace("\n", "\v"));
  const damaged = await WatermarkFiles.open(directory);
  await damaged.close();
  assert.deepEqual(damaged.starts, starts);
  assert.deepEqual(Object.fromEntries(damaged.seen), { n2: at(5) });
});
