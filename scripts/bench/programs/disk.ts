import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdtemp, readdir, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runProgram } from "../../lib/program.ts";
import { withFlotilla } from "../store.ts";

/** Measures how much of its disk a node uses for each key. */

const batchKeys = 100;
const bytesPerStep = 20 * 1024 * 1024;

async function sizeOf(directory: string): Promise<number> {
  // A node creates the folder for payloads only with the first one.
  const names = existsSync(directory) ? await readdir(directory, { recursive: true }) : [];
  // Each table has a second link in store/held, so files count by their inode.
  const sizes = new Map<number, number>();
  for (const name of names) {
    const file = await stat(join(directory, name)).catch(() => null);
    // Count the allocated blocks, because LevelDB's logs are extended to their expected size before
    // they are written.
    sizes.set(file?.ino ?? 0, (file?.blocks ?? 0) * 512);
  }
  return [...sizes.values()].reduce((sum, size) => sum + size, 0);
}

async function measure(directory: string, valueBytes: number): Promise<string> {
  const count = Math.ceil(bytesPerStep / (valueBytes + 100) / batchKeys) * batchKeys;
  return withFlotilla({ directory, shards: 8 }, async ({ urls: [url = ""] }) => {
    for (let first = 0; first < count; first += batchKeys) {
      const operations = Array.from({ length: batchKeys }, (_, at) => ({
        op: "put",
        key: `key-${first + at}`,
        value: randomBytes(valueBytes).toString("base64url").slice(0, valueBytes),
      }));
      const { ok, status } = await fetch(`${url}/v1/batch`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ operations }),
      });
      if (!ok) {
        throw new Error(`a batch was answered with ${status}`);
      }
    }
    const node = join(directory, "flotilla", "n1");
    const bytes = (await sizeOf(join(node, "store"))) + (await sizeOf(join(node, "payloads")));
    return `| ${valueBytes} | ${count} | ${Math.round(bytes / count)} |`;
  });
}

await runProgram(async () => {
  console.log("| value bytes | keys | bytes on each disk per key |\n| --- | --- | --- |");
  for (const valueBytes of [10, 100, 1000, 10_000]) {
    const directory = await mkdtemp(join(tmpdir(), "flotilla-disk-"));
    try {
      console.log(await measure(directory, valueBytes));
    } finally {
      await rm(directory, { recursive: true, force: true });
    }
  }
});
