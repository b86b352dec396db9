import type { Endpoint } from "../endpoints.ts";
import { parseEvents } from "../server-sent-events.ts";
import { keyBytes } from "../values.ts";
import { parseDocument, paths, text } from "../wire.ts";
import type { Input } from "./input.ts";
import { formatOf, write } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Prints what happens in the cluster: the latest events, then new ones. */
export async function events(input: Input, { caller }: Connection): Promise<void> {
  const isJson = formatOf(input) === "json";
  const max = input.count("count", Number.MAX_SAFE_INTEGER);
  const tried = new Set<Endpoint>();
  for (let count = 0; count < max;) {
    const endpoint = caller.endpoints.choose(null, tried);
    const answer = await caller.open(endpoint, paths.events, {}, caller.closing);
    for await (const event of parseEvents(answer.chunks())) {
      if (event.data === "") {
        continue;
      }
      const document = parseDocument(keyBytes(event.data));
      const at = new Date(text(document["at"])).toLocaleTimeString("sv");
      await write(isJson ? `${event.data}\n` : `${at}  ${text(document["detail"])}\n`);
      if (++count >= max) {
        return;
      }
    }
  }
}
