import type { WatchItem } from "../../server/base/api/service.ts";

/** An item of a watch, as a client gets it. */
export type SingleItem = Exclude<WatchItem, { readonly type: "records" }>;

/** Returns each record of a state as a change of its own, and any other item as it is. */
export function singly(item: WatchItem): readonly SingleItem[] {
  const { positions } = item;
  return item.type === "records"
    ? item.events.map((event) => ({ type: "change", event, positions }))
    : [item];
}

/** Applies `singly` to a stream. */
export async function* singleItems(stream: AsyncIterable<WatchItem>): AsyncGenerator<SingleItem> {
  for await (const item of stream) {
    yield* singly(item);
  }
}
