/** One server-sent event. Fields that the event does not contain are empty. */
export interface ServerSentEvent {
  readonly name: string;
  readonly id: string;
  readonly data: string;
  /** The shard of a change, and whether more changes of its log entry may follow. */
  readonly shard: string;
  readonly hasMore: boolean;
  /** The id of the watch, in a stream that several share. */
  readonly watch: string;
}

/**
 * Parses server-sent events (WHATWG HTML, section 9.2). Browsers have `EventSource` for this, but
 * it can neither send headers nor switch to another node. Yields the events of each chunk together.
 */
export async function* parseEvents(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<ServerSentEvent[]> {
  const decoder = new TextDecoder();
  let pending: string[] = [];
  let fields = new Map<string, string>();
  for await (const chunk of chunks) {
    const [first = "", ...others] = decoder.decode(chunk, { stream: true }).split("\n");
    const events: ServerSentEvent[] = [];
    pending.push(first);
    for (const next of others) {
      // Large events arrive in many chunks. They are joined only once.
      const whole = pending.length === 1 ? (pending[0] ?? "") : pending.join("");
      const line = whole.endsWith("\r") ? whole.slice(0, -1) : whole;
      pending = [next];
      if (line !== "") {
        addField(fields, line);
      } else if (fields.size > 0) {
        events.push(eventOf(fields));
        fields = new Map();
      }
    }
    yield events;
  }
}

function addField(fields: Map<string, string>, line: string): void {
  const colon = line.indexOf(":");
  const name = colon < 0 ? line : line.slice(0, colon);
  const value = colon < 0 ? "" : line.slice(colon + (line[colon + 1] === " " ? 2 : 1));
  const earlier = fields.get(name);
  if (name === "data" && earlier !== undefined) {
    fields.set(name, `${earlier}\n${value}`);
  } else if (name !== "") {
    fields.set(name, value);
  }
}

function eventOf(fields: ReadonlyMap<string, string>): ServerSentEvent {
  return {
    name: fields.get("event") ?? "",
    id: fields.get("id") ?? "",
    data: fields.get("data") ?? "",
    shard: fields.get("shard") ?? "",
    hasMore: fields.has("more"),
    watch: fields.get("watch") ?? "",
  };
}
