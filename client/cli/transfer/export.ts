import type { Input } from "../input.ts";
import { entryJson } from "../keys.ts";
import { print } from "../output.ts";
import type { Connection } from "../settings.ts";

/** Prints keys with their values, one JSON document per line. `load` reads them again. */
export async function dump(input: Input, { client }: Connection): Promise<void> {
  const consistency = input.has("stale") ? "stale" : "linearizable";
  for await (const entry of client.list({ prefix: input.args[0] ?? "", consistency })) {
    print(JSON.stringify(entryJson(entry)));
  }
}
