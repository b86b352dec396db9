import type { Input } from "../input.ts";
import { entryJson } from "../keys.ts";
import { write } from "../output.ts";
import type { Connection } from "../settings.ts";

/** Prints keys with their values, one JSON document per line. `load` reads them again. */
export async function dump(input: Input, { client }: Connection): Promise<void> {
  const consistency = input.has("stale") ? "stale" : "linearizable";
  for await (const entry of client.list({ prefix: input.args[0] ?? "", consistency })) {
    await write(`${JSON.stringify(entryJson(entry))}\n`);
  }
}
