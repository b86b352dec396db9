import { join } from "node:path";
import type { TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { Level } from "../../storage/disk/level.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Opens a database of a stopped node with the binding alone, which still offers snapshots. */
export async function withBinding(store: string, use: (level: Level) => Promise<void>) {
  const encodings = { keyEncoding: "view", valueEncoding: "view" };
  const level = new Level(store, {
    ...encodings,
    writeBufferSize: 2 ** 24,
  });
  await level.open();
  await use(level).finally(() => level.close());
}

/** Creates a data directory, and lets `write` use one of its databases as release 0.5.0 did. */
export async function writtenByEarlierRelease(
  context: TestContext,
  write: (level: Level) => Promise<void>,
  folder = "store",
) {
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null };
  await (await DataDirectory.open(options)).close();
  await withBinding(join(path, folder), write);
  return options;
}

export function flush(level: Level): Promise<void> {
  return level.compactRange(Buffer.of(0xff), Buffer.of(0xff));
}
