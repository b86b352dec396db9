import { note } from "../output.ts";

/** Returns a number with its noun, such as `1 key` or `2 keys`. */
export function quantity(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** Warns of keys that no longer expire with their TTL group, if there are any. */
export function noteUngrouped(count: number): void {
  if (count > 0) {
    note(
      `${quantity(count, "key")} cannot join their TTL group, because it is full or on another shard. They expire after the group's remaining time, even if it is renewed. Give groups and their keys the same {tag}.`,
    );
  }
}
