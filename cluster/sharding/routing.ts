import type { ShardId } from "../types.ts";
import { hash32 } from "./hash.ts";

/**
 * A rule that would place keys by their prefix. The stored and sent forms have a list of them,
 * which every release has left empty. Nothing evaluates a rule, so each reader refuses one.
 */
export type RoutingRule =
  | { readonly type: "hash"; readonly prefix: string }
  | { readonly type: "segments"; readonly prefix: string; readonly count: number }
  | { readonly type: "shard"; readonly prefix: string; readonly shard: ShardId };

/** The reason why a map, a row or a command with a `RoutingRule` is refused. */
export const noRoutingRules = "routing rules are not supported";

const braceOpen = 0x7b;
const braceClose = 0x7d;

/** Returns the position of a key on the circle: the hash of its `{tag}`, or of the whole key. */
export function hashOf(key: Uint8Array): number {
  const tag = tagOf(key);
  return tag === null ? hash32(key) : hash32(key, 0, tag.start, tag.end);
}

/** Returns the range of the `{tag}` in a key, without the braces. Returns null if it has none. */
export function tagOf(key: Uint8Array): { readonly start: number; readonly end: number } | null {
  const open = indexOf(key, braceOpen, 0);
  const close = indexOf(key, braceClose, open + 1);
  return close < key.length && close > open + 1 ? { start: open + 1, end: close } : null;
}

/**
 * Returns the position of the first byte `wanted` at or after `from`, or the key's length if there
 * is none. For keys of usual size, a plain loop is faster than the built-in `indexOf`.
 */
function indexOf(key: Uint8Array, wanted: number, from: number): number {
  let at = from;
  while (at < key.length && key[at] !== wanted) {
    at++;
  }
  return Math.min(at, key.length);
}
