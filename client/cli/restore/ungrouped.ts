import { counted } from "../../../cluster/plural.ts";
import { note } from "../base/output.ts";

/** Warns of keys that no longer expire with their TTL group, if there are any. */
export function noteUngrouped(count: number, say: (text: string) => void = note): void {
  if (count > 0) {
    say(
      `${counted(count, "key")} cannot join their TTL group, because it is full or on another shard. They expire after the group's remaining time, even if it is renewed. Give groups and their keys the same {tag}.`,
    );
  }
}
