import { randomUUID } from "node:crypto";

/** Returns a prefix that no other test uses. */
export function fresh(): string {
  return `${randomUUID()}/`;
}

/** Returns all items of a loop. */
export async function collect<Item>(items: AsyncIterable<Item> | Iterable<Item>): Promise<Item[]> {
  const all: Item[] = [];
  for await (const item of items) {
    all.push(item);
  }
  return all;
}
